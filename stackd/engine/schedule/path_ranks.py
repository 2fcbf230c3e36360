"""Ranks the nodes for a service by the blocked paths between them (semantics 12.7). It is a preference, never a filter."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Set
from typing import NamedTuple

from stackd.base.ids import NodeId
from stackd.engine.slots.routes.unreachable_tasks import is_beyond_entries, network_paths, working_entry_nodes
from stackd.engine.state.model import Service
from stackd.engine.state.networks.blocked_paths import MESH_PATHS, nodes_with_blocked_senders
from stackd.engine.state.routes.lookups import routes_of
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.spec.stack import PublishMode, TaskSpec

_Blocked = Mapping[NodeId, Set[NodeId]]
"""The nodes that each node can't reach."""


class _Loss(NamedTuple):
    """The losses of a task on a node, the worst first."""

    misses_all_entries: bool
    missed_neighbours: int
    missed_entries: int
    is_isolated: bool


def rank_by_paths(view: View, service: Service, spec: TaskSpec) -> dict[NodeId, int]:
    """Return a rank from 1 upwards for each node on which blocked paths cost a task more than on the best ones."""
    losses = _losses(view, service, spec)
    order = sorted(set(losses.values()))
    return {node_id: order.index(loss) for node_id, loss in losses.items() if loss != order[0]}


def badly_connected_nodes(view: View, service: Service, spec: TaskSpec) -> set[NodeId]:
    """Return the nodes on which a task of the service loses anything to blocked paths."""
    return {node_id for node_id, loss in _losses(view, service, spec).items() if any(loss)}


def _losses(view: View, service: Service, spec: TaskSpec) -> dict[NodeId, _Loss]:
    """Return the loss on each node that isn't down, or nothing if no path that the spec uses is blocked."""
    if not nodes_with_blocked_senders(view):
        return {}
    blocked = _blocked_nodes(view, _paths_of(view, spec))
    if not blocked:
        return {}
    is_routed = bool(routes_of(view, service))
    has_routes = any(routes_of(view, other) for other in view.services_of_stack(service.stack))
    entries = set(working_entry_nodes(view))
    neighbours = list(_nodes_of_neighbours(view, service, spec))
    isolated = _isolated_nodes(view, blocked, entries)
    losses = {}
    for status in view.node_statuses.values():
        if status.state is not NodeState.DOWN:
            missed = blocked.get(status.id, frozenset())
            losses[status.id] = _Loss(
                misses_all_entries=is_routed and bool(missed) and is_beyond_entries(view, spec, status.id),
                missed_neighbours=sum(nodes <= missed for nodes in neighbours),
                missed_entries=len(entries & missed) if has_routes else 0,
                is_isolated=status.id in isolated,
            )
    return losses


def _paths_of(view: View, spec: TaskSpec) -> set[str]:
    paths = set(network_paths(view, spec))
    if any(port.mode is PublishMode.INGRESS for port in spec.ports):
        paths.update(MESH_PATHS)
    return paths


def _blocked_nodes(view: View, paths: Collection[str]) -> _Blocked:
    blocked: defaultdict[NodeId, set[NodeId]] = defaultdict(set)
    for receiver in nodes_with_blocked_senders(view):
        for sender in receiver.blocked:
            if sender.path in paths:
                blocked[receiver.id].add(sender.node_id)
                blocked[sender.node_id].add(receiver.id)
    return dict(blocked)


def _nodes_of_neighbours(view: View, service: Service, spec: TaskSpec) -> Iterator[set[NodeId]]:
    """Yield the nodes of each other service of the stack that has tasks on one of the spec's networks."""
    networks = {attachment.network for attachment in spec.networks}
    for other in view.services_of_stack(service.stack):
        row = view.specs.get(other.spec)
        if other.id == service.id or other.iteration or row is None:
            continue
        nodes = set(map(NodeId, view.ledger.live_tasks_by_node(other.id)))
        if nodes and any(attachment.network in networks for attachment in row.spec.networks):
            yield nodes


def _isolated_nodes(view: View, blocked: _Blocked, entries: Set[NodeId]) -> set[NodeId]:
    """Return nodes without which all others reach each other. A blocked path has two ends, and the one with more such paths
    gives way, or else the one that is no entry node or manager.
    """

    def precedence(node_id: NodeId) -> tuple[int, bool, bool, str]:
        status = view.node_statuses.get(node_id)
        is_manager = status is not None and status.manager is not None
        return len(blocked[node_id]), node_id not in entries, not is_manager, node_id

    kept: set[NodeId] = set()
    for node_id in sorted(blocked, key=precedence):
        if kept.isdisjoint(blocked[node_id]):
            kept.add(node_id)
    return blocked.keys() - kept
