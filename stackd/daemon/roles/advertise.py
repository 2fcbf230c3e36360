"""Publication of a manager's changed advertise address. The manager reports it to the leader, which replicates it.

The current address is in the data directory (`Identity.advertise`), and the published one is in the Raft log. They differ after
a start with a new `--advertise-addr`. Raft keeps working meanwhile, because the manager dials its peers and they recognize its
certificate. If all managers have moved, each one dials the addresses given on its command line (`UpOptions.managers`,
`TlsPeers`) and identifies its peers by certificate. The new leader then publishes its own address first, and the others report
theirs to it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from stackd.api.cluster import MOVE_MANAGER, MoveManagerRequest
from stackd.api.transport.addresses import ManagerAddress
from stackd.api.transport.mtls import TlsMaterial
from stackd.api.transport.node_client import call_manager
from stackd.base.errors import StackdError, Unavailable
from stackd.manager.core.peers import ManagerPeers
from stackd.raft.consensus import Cluster

log = logging.getLogger(__name__)

CHECK_INTERVAL_SECONDS = 5.0
"""Interval at which a manager checks that the cluster has its current advertise address. A failed update isn't retried sooner,
because the other managers have more urgent work until they have a leader.
"""


async def keep_address(
    managers: ManagerPeers, consensus: Cluster, advertise: ManagerAddress, material: Callable[[], TlsMaterial]
) -> None:
    """Check periodically, until cancelled, that the address recorded for this manager in Raft is `advertise`, and have the
    leader update it if it isn't.
    """
    while True:
        known = managers.address_of(managers.me)
        if known is not None and known != advertise:
            try:
                await _publish_address(managers, consensus, advertise, material())
                log.info("address changed: from=%s to=%s", known, advertise)
            except StackdError as error:
                log.warning(
                    "failed to publish this manager's new address: old=%s code=%s reason=%s", known, error.code, error.message
                )
        await asyncio.sleep(CHECK_INTERVAL_SECONDS)


async def _publish_address(
    managers: ManagerPeers, consensus: Cluster, advertise: ManagerAddress, material: TlsMaterial
) -> None:
    leader = managers.remote_leader()
    if leader is None:
        await consensus.add(managers.me, advertise.consensus)
        return
    try:
        async with asyncio.timeout(CHECK_INTERVAL_SECONDS):  # the leader's own published address may be stale
            await call_manager(str(leader), material, MOVE_MANAGER, MoveManagerRequest(address=str(advertise)))
    except TimeoutError:
        raise Unavailable("api.manager.unreachable", f"the manager at {leader} is not responding") from None
