"""Comparison of each node's actual networks with the desired state, for `network inspect --verbose` and `doctor`.

Each node inspects its own kernel. This module checks that every node routes to exactly the running tasks.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence

import msgspec

from stackd.api.agent.messages import NETWORK_STATUS
from stackd.api.agent.networks import NetworkStatusRequest
from stackd.api.control import service
from stackd.api.control.networks import NETWORK_NODES, NetworkNodes
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.api.views import NetworkNodeView
from stackd.base.errors import NotFound, Unavailable
from stackd.base.ids import NodeId
from stackd.engine.state.networks.blocked_paths import blocked_paths
from stackd.engine.state.networks.encryption import current_stage
from stackd.engine.state.nodes.addresses import host_of
from stackd.engine.state.store import View
from stackd.engine.state.values import NodeState
from stackd.manager.core.lookup import node_name
from stackd.manager.dispatcher.session import SessionLookup
from stackd.manager.networks.endpoints import is_running
from stackd.net.constants import WIREGUARD_PORT
from stackd.net.desired_state import DesiredNetwork, NetworkObservation
from stackd.net.overlay.load_balancer import vip_backends
from stackd.net.overlay.local_status import LocalTaskStatus, with_local_status
from stackd.net.probes.advice import port_of
from stackd.net.probes.paths import ENCRYPTED, OVERLAY

MAX_ADDRESSES_SHOWN = 3

RECHECK_SECONDS = 1.0
"""Delay before a node's network faults are checked again. Tasks that are starting or stopping cause transient faults."""


class NetworkHandlers:
    """RPC handler that queries nodes for the state of their networks."""

    def __init__(self, view: Callable[[], View], session_of: SessionLookup) -> None:
        self._get_view = view
        self._session_of = session_of

    @handles(NETWORK_NODES)
    async def network_nodes(self, request: service.NameRequest, caller: Caller) -> NetworkNodes:
        """Return the status of a network on each node that has tasks on it, or of all networks if no name is given."""
        view = self._get_view()
        if request.name and request.name not in view.networks:
            raise NotFound(
                "object.unknown", f'no network named "{request.name}"', hint="run `stackd network ls` to list networks"
            )
        nodes = [status.id for status in view.node_statuses.values() if status.state is NodeState.READY]
        found = await asyncio.gather(*(self._check_node(node, request.name) for node in nodes))
        items = sorted(
            _with_blocked_paths(view, (one for several in found for one in several)), key=lambda one: (one.network, one.node)
        )
        return NetworkNodes(items=tuple(items))

    async def _check_node(self, node: NodeId, name: str) -> list[NetworkNodeView]:
        """Check a node's networks, reporting only the faults that persist in a second check."""
        first = await self._check_node_once(node, name)
        if not any(one.faults for one in first):
            return first
        await asyncio.sleep(RECHECK_SECONDS)
        before = {one.network: set(one.faults) for one in first}
        return [
            NetworkNodeView(
                network=one.network,
                node=one.node,
                tasks=one.tasks,
                faults=tuple(fault for fault in one.faults if fault in before.get(one.network, ())),
            )
            for one in await self._check_node_once(node, name)
        ]

    async def _check_node_once(self, node: NodeId, name: str) -> list[NetworkNodeView]:
        try:
            session = self._session_of(node)
        except Unavailable as error:
            if error.code != "manager.node.silent":
                raise
            return []
        networks = [one for one in session.routing.desired_networks().values() if name in ("", one.name)]
        if not networks:
            return []
        try:
            report = await session.queries.ask(NETWORK_STATUS, NetworkStatusRequest())
            observations = {observation.network: observation for observation in report.networks}
            failure = ""
        except Unavailable as error:
            observations, failure = {}, error.message
        if not failure and self._uses_docker_networks(node):
            networks = [network for network in networks if network.id in observations]
        return [self._compare(node, network, observations.get(network.id), failure) for network in networks]

    def _uses_docker_networks(self, node: NodeId) -> bool:
        """Return True if Docker Engine may manage the node's networks. Those are node-local and are not reported."""
        status = self._get_view().node_statuses.get(node)
        return status is not None and "docker" in status.description.executors and not host_of(status)

    def _compare(
        self, node: NodeId, network: DesiredNetwork, observation: NetworkObservation | None, failure: str
    ) -> NetworkNodeView:
        view = self._get_view()
        own = [member.task_id for service in network.services for member in service.members if not member.host]
        on_it = frozenset({network.id})
        found = with_local_status(network, {task: LocalTaskStatus(is_running(view, task), on_it) for task in own})
        faults = (
            (failure or "the network is missing",)
            if observation is None
            else (*observation.faults, *_routing_faults(found, observation))
        )
        return NetworkNodeView(network=network.name, node=node_name(view, node), tasks=len(own), faults=faults)


def _with_blocked_paths(view: View, reports: Iterable[NetworkNodeView]) -> Iterator[NetworkNodeView]:
    """Add connectivity faults to each node's network report: the other nodes on that network whose probe packets it doesn't
    receive.
    """
    by_place = {(one.network, one.node): one for one in reports}
    silent = {(one.path, node_name(view, one.receiver.id)): one.senders for one in blocked_paths(view)}
    for one in by_place.values():
        network = view.networks.get(one.network)
        path = ENCRYPTED if network is not None and network.spec.is_encrypted else OVERLAY
        senders = (node_name(view, sender.id) for sender in silent.get((path, one.node), ()))
        port = WIREGUARD_PORT if current_stage(view).sends_in_tunnel else port_of(path)
        faults = (f"receives nothing from {name} on {port}/udp" for name in senders if (one.network, name) in by_place)
        yield msgspec.structs.replace(one, faults=(*one.faults, *faults))


def _routing_faults(network: DesiredNetwork, observation: NetworkObservation) -> Iterator[str]:
    """Yield a message for each service virtual IP whose load balancer on a node lacks a running task's address or still routes
    to a stale one.
    """
    names = {address: service.name for service in network.services for address in (service.v4, service.v6) if address}
    backends = dict(observation.leads)
    for address, tasks in vip_backends(network).items():
        present = set(backends.get(address, ()))
        if missing := set(tasks) - present:
            yield f"{names[address]} does not route to {_format_addresses(missing)}"
        if wrong := present - set(tasks):
            yield f"{names[address]} routes to {_format_addresses(wrong)}, where it has no running task"


def _format_addresses(addresses: set[str]) -> str:
    known: Sequence[str] = sorted(addresses)
    more = f" and {len(known) - MAX_ADDRESSES_SHOWN} more" if len(known) > MAX_ADDRESSES_SHOWN else ""
    return f"{', '.join(known[:MAX_ADDRESSES_SHOWN])}{more}"
