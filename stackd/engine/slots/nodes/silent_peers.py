"""Finds what a new task would be cut off from on a host that is alive, but whose daemon is silent (design/nodes).

A silent daemon learns of no new task. Its tasks can't answer one, and its proxy sends it no requests. A node that has lost
its session counts as such a host until it is down and has been probed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from stackd.base.ids import NodeId
from stackd.engine.slots.nodes.stranded import is_tied_to_node
from stackd.engine.slots.slots import is_live, is_only_silent, is_running, task_eviction_reason
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Node, Service, Task
from stackd.engine.state.routes.lookups import ingress_ports, routes_of
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability, NodeState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument

_UNDERWAY = (TaskState.ASSIGNED, TaskState.ACCEPTED, TaskState.PREPARING, TaskState.STARTING)
"""The states of a new task in which its predecessor isn't about to stop. A short disconnection lets it go on."""


def failover_wait(draft: Draft, stranded: Task) -> str:
    """Return why a task on a silent host must not be replaced, or "". It still reaches a database beside it."""
    if not is_only_silent(draft, stranded.node_id) or is_tied_to_node(draft, stranded):
        return ""
    peer, _ = next(_immovable_peers(draft, stranded.node_id, stranded), (None, None))
    return "" if peer is None else _describe(draft, stranded.node_id, f"a new task couldn't reach {peer.name} there")


def release_wait(draft: Draft, service: Service, new: Task) -> str:
    """Return why a new task must wait for a silent daemon, or "". One that fills an empty replica takes nothing away."""
    if not (new.is_canary or service.is_deployed_job or replaces_working_task(draft, new)):
        return ""
    nodes = [one.id for one in draft.nodes_in(NodeState.DOWN) if is_only_silent(draft, one.id)]
    if draft.status_of(new.id).state not in _UNDERWAY:
        nodes += _disconnected_nodes(draft)
    for node_id in sorted(set(nodes) - {new.node_id}):
        peers = list(_immovable_peers(draft, node_id, new))
        running_there = Counter(peer.id for peer, task in peers if is_live(task))
        for peer, _ in peers:
            if peer.id != service.id and draft.ledger.running.count(peer.id) <= running_there[peer.id]:
                return _describe(draft, node_id, f"a new task couldn't reach {peer.name} there")
        if ingress_ports(draft.nodes.get(node_id)) and routes_of(draft, service):
            return _describe(draft, node_id, "its proxy couldn't reach a new task")
    return ""


def requeue_for_disconnected_nodes(draft: Draft) -> None:
    """Reconcile the pending and replacing tasks again if, while a node is disconnected, a node or a task with data changes."""
    if not _disconnected_nodes(draft):
        return
    changed = filter(None, map(draft.tasks.get, draft.changed_tasks()))
    has_run = (task for task in changed if draft.status_of(task.id).running_at)
    if draft.changed(Node) or draft.changed(NodeStatus) or any(is_tied_to_node(draft, task) for task in has_run):
        draft.more |= dict.fromkeys(one.service_id for one in (*draft.waiting_tasks(), *draft.replacement_tasks()))


def replaces_working_task(view: View, new: Task) -> bool:
    old = view.tasks.get(new.replaces)
    return old is not None and is_live(old) and is_running(view, old) and not task_eviction_reason(view, old)


def _disconnected_nodes(view: View) -> list[NodeId]:
    """Return the nodes without a session that are neither down yet nor drained. An unhealthy node still has its session."""
    lost = (one for one in view.nodes_in(NodeState.DISCONNECTED) if not one.is_unhealthy)
    nodes = (view.nodes.get(one.id) for one in (*lost, *view.nodes_in(NodeState.UNKNOWN)))
    return [node.id for node in nodes if node is not None and node.availability is not Availability.DRAIN]


def _immovable_peers(draft: Draft, node_id: NodeId, task: Task) -> Iterator[tuple[Service, Task]]:
    """Yield the tasks whose data keeps them on a silent host, and that share a network with `task`, with their services."""
    if not (networks := {one.network for one in task.attachments}):
        return
    if node_id not in draft.tied_tasks:
        running = (one for one in draft.tasks_of_node(node_id) if is_running(draft, one))
        draft.tied_tasks[node_id] = sorted(one.id for one in running if is_tied_to_node(draft, one))
    for other in filter(None, map(draft.tasks.get, draft.tied_tasks[node_id])):
        is_peer = (other.stranded or is_live(other)) and any(one.network in networks for one in other.attachments)
        if is_peer and (service := draft.services.get(other.service_id)) is not None:
            yield service, other


def _describe(view: View, node_id: NodeId, effect: str) -> str:
    node = node_argument(view, node_id)
    if not is_only_silent(view, node_id):
        return f"waiting for the daemon on {node} to reconnect or to count as down, because {effect}"
    why = f"the daemon on {node} is silent but its host is up, and {effect}"
    return f"{why}; start that daemon, or give up its tasks: `stackd node update --availability drain {node}`"
