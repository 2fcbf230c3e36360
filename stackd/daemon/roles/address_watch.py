"""Keeps track of the addresses that the user typed for this node: its advertise address, and that of its manager."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Iterator
from functools import partial

import msgspec

from stackd.api.transport.addresses import ManagerAddress, ip_version
from stackd.api.transport.join_protocol import manager_answers
from stackd.base.errors import StackdError
from stackd.daemon.roles.listen_addresses import address_warnings
from stackd.daemon.roles.traffic_address import advertised_host, choose_traffic_address, cluster_ip_version, observe_host
from stackd.daemon.state.data_dir import DataDir, NodeMode
from stackd.daemon.state.identity import Identity
from stackd.engine.state.values import NodeWarning
from stackd.util.threads import run_detached

log = logging.getLogger(__name__)

MANAGER_HIDDEN = "daemon.advertise.unreachable"

CHECK_INTERVAL_SECONDS = 10.0
"""Interval at which an advertised name is resolved again, and an advertised address is looked for on the host."""

MANAGER_INTERVAL_SECONDS = 60.0
"""Interval at which a manager's advertise address is tried again, until it has answered this node once."""


class AddressWatch:
    """Reports the address for this node's traffic, and the warnings about its addresses. `run` keeps them current."""

    def __init__(self, data_dir: DataDir, is_leader: Callable[[], bool]) -> None:
        self._data_dir = data_dir
        self._is_leader = is_leader
        self._answered: set[str] = set()
        self._failed_at: dict[str, float] = {}
        """The time of the last attempt at each manager's advertise address that has yet to answer."""

    def traffic_address(self) -> str:
        """Return the IP address for the traffic of this node's tasks, or "" to leave the choice to the leader."""
        identity = self._data_dir.saved_identity
        if identity is None:
            return ""
        return choose_traffic_address(identity, is_leader=self._is_leader()).address

    def warnings(self) -> Iterator[NodeWarning]:
        """Yield the warnings about this node's addresses."""
        identity = self._data_dir.saved_identity
        if identity is None:
            return
        yield from address_warnings(self._data_dir)
        if warning := choose_traffic_address(identity, is_leader=self._is_leader()).warning:
            yield warning
        unconfirmed = self._unconfirmed_managers(identity)
        if identity.joined_manager in unconfirmed:
            yield NodeWarning(
                code=MANAGER_HIDDEN,
                effect=f"it reaches a manager only at {identity.joined_at}, and may not reach that manager's tasks",
                cause=f"the manager advertises {identity.joined_manager}, which does not answer this node",
                hint="on that manager, run `stackd service-unit install --advertise-addr "
                f"{ManagerAddress.parse(identity.joined_at).host}` with the daemon's other options",
            )
        silent = [address for address in unconfirmed if address != identity.joined_manager and address in self._failed_at]
        if silent:
            yield NodeWarning(
                code=MANAGER_HIDDEN,
                effect="it will be cut off from the cluster if a manager that it cannot reach becomes the leader",
                cause=f"no manager answers this node at {', '.join(silent)}",
                hint="if that manager is up, run `stackd service-unit install --advertise-addr ADDRESS` there with the "
                "daemon's other options, and an address that all nodes reach",
            )

    async def run(self) -> None:
        """Check the addresses periodically, until cancelled."""
        self._answered.clear()
        self._failed_at.clear()
        while True:
            try:
                await self._check_advertised_host()
            except (StackdError, OSError) as error:
                log.warning("failed to check the advertise address: error=%s", error)
            await self._try_managers()
            await asyncio.sleep(CHECK_INTERVAL_SECONDS)

    async def _check_advertised_host(self) -> None:
        identity = self._data_dir.identity
        if not identity.advertise:
            return
        known = advertised_host(identity)
        may_lead_by_name = self._data_dir.mode is NodeMode.MANAGER and not ip_version(known.host)
        if not (identity.advertise_carries_traffic or may_lead_by_name):
            return
        version = ip_version(known.ip) or cluster_ip_version(identity.managers) or 4
        found = await asyncio.wrap_future(run_detached(partial(observe_host, known, version), "advertise address"))
        if found.ip != known.ip:
            log.info("the advertised name has a new address: name=%s address=%s", found.host, found.ip)
        self._data_dir.save(msgspec.structs.replace(self._data_dir.identity, advertised_host=found))

    def _unconfirmed_managers(self, identity: Identity) -> list[str]:
        """Return the advertise addresses of the other managers that have never answered this node.

        Only a node that had to keep its join address doubts them: it is outside the network on which a manager advertises.
        """
        if not identity.joined_at:
            return []
        return [address for address in identity.managers if address != identity.advertise and address not in self._answered]

    async def _try_managers(self) -> None:
        credentials = self._data_dir.credentials
        if credentials is None:
            return
        for address in self._unconfirmed_managers(self._data_dir.identity):
            if address in self._failed_at and time.monotonic() < self._failed_at[address] + MANAGER_INTERVAL_SECONDS:
                continue
            if await manager_answers(ManagerAddress.parse(address).joiners, credentials.material().roots):
                self._answered.add(address)
            else:
                self._failed_at[address] = time.monotonic()
