"""Finds the tasks of a routed service that no entry node reaches, according to the probes between nodes (design/networks)."""

from __future__ import annotations

from collections.abc import Iterable

from stackd.base.ids import NodeId
from stackd.engine.slots.nodes.silent_peers import replaces_working_task
from stackd.engine.slots.nodes.task_moves import is_move_replacement
from stackd.engine.slots.slots import is_live, spec_of
from stackd.engine.state.model import OVERLAY, Service, Task
from stackd.engine.state.networks.blocked_paths import is_blocked, network_path, nodes_with_blocked_senders, stays_blocked
from stackd.engine.state.routes.lookups import ingress_ports, routes_of
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument
from stackd.spec.stack import TaskSpec

NODES_SHOWN = 3


def working_entry_nodes(view: View) -> list[NodeId]:
    """Return the entry nodes that aren't down."""
    statuses = (view.node_statuses.get(node.id) for node in view.ingress_nodes() if ingress_ports(node))
    return [status.id for status in statuses if status is not None and status.state is not NodeState.DOWN]


def network_paths(view: View, spec: TaskSpec) -> list[str]:
    """Return the path of each of a spec's overlay networks. Proxies use the first."""
    networks = filter(None, (view.networks.get(attachment.network) for attachment in spec.networks))
    return [network_path(is_encrypted=network.spec.is_encrypted) for network in networks if network.spec.driver == OVERLAY]


def is_beyond_entries(view: View, spec: TaskSpec, node_id: NodeId) -> bool:
    """Return True if the cluster has entry nodes, and the path from each to a task of `spec` on this node is blocked."""
    entries = working_entry_nodes(view)
    paths = network_paths(view, spec)[:1]
    return bool(entries) and all(is_blocked(view, entry, node_id, paths) for entry in entries)


def stay_beyond_entries(view: View, service: Service, nodes: Iterable[NodeId]) -> bool:
    """Return True if none of the blocked paths from the entry nodes to a service's tasks on these nodes is in doubt."""
    entries = working_entry_nodes(view)
    paths = network_paths(view, spec_of(view, service.spec))[:1]
    return all(stays_blocked(view, entry, node_id, paths) for node_id in nodes for entry in entries)


def unreachable_nodes(view: View, service: Service) -> list[NodeId]:
    """Return the nodes of a routed service's tasks if no entry node reaches any of them."""
    if not _may_be_cut_off(view, service):
        return []
    nodes = [NodeId(key) for key in view.ledger.live_tasks_by_node(service.id)]
    spec = spec_of(view, service.spec)
    return nodes if all(is_beyond_entries(view, spec, node_id) for node_id in nodes) else []


def would_cut_off(view: View, service: Service, new: Task) -> bool:
    """Return True if an update's task is on a node that no entry node reaches, and replaces a working one that is reached."""
    if not _may_be_cut_off(view, service) or not is_live(new) or not replaces_working_task(view, new):
        return False
    old = view.tasks.get(new.replaces)
    if old is None or is_move_replacement(new):
        return False
    was_reached = not is_beyond_entries(view, spec_of(view, old.spec), old.node_id)
    return was_reached and is_beyond_entries(view, spec_of(view, new.spec), new.node_id)


def nodes_holding_update(view: View, service: Service) -> list[NodeId]:
    """Return the nodes of the new tasks that may not take over, because no entry node reaches them."""
    if not _may_be_cut_off(view, service):
        return []
    return list({task.node_id for task in view.transitioning_tasks(service.id) if would_cut_off(view, service, task)})


def describe_paths(view: View, nodes: Iterable[NodeId]) -> str:
    names = sorted(node_argument(view, node_id) for node_id in nodes)
    more = f" and {len(names) - NODES_SHOWN} more" if len(names) > NODES_SHOWN else ""
    return f"between the entry nodes and {', '.join(names[:NODES_SHOWN])}{more}"


def _may_be_cut_off(view: View, service: Service) -> bool:
    return bool(nodes_with_blocked_senders(view)) and not service.iteration and bool(routes_of(view, service))
