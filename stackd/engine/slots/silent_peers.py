"""Finds what a new task would be cut off from on a host that is alive, but whose daemon is silent (design/047).

A silent daemon learns of no new task. Its tasks can't answer one, and its proxy sends it no requests.
"""

from __future__ import annotations

from collections.abc import Iterator

from stackd.base.ids import NodeId
from stackd.engine.slots.slots import is_live, is_only_silent, is_running, task_eviction_reason
from stackd.engine.slots.stranded import is_tied_to_node
from stackd.engine.state.model import Service, Task
from stackd.engine.state.routes import ingress_ports, routes_of
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.engine.state.volume_copies import node_argument


def failover_wait(view: View, stranded: Task) -> str:
    """Return why a task on a silent host must not be replaced, or "". It still reaches a database beside it."""
    if not is_only_silent(view, stranded.node_id) or is_tied_to_node(view, stranded):
        return ""
    peer = next(_immovable_peers(view, stranded.node_id, stranded), None)
    return "" if peer is None else _describe(view, stranded.node_id, f"a new task couldn't reach {peer.name} there")


def release_wait(view: View, service: Service, new: Task) -> str:
    """Return why a new task must wait for a silent daemon, or "". One that fills an empty replica takes nothing away."""
    if not (new.is_canary or service.is_deployed_job or replaces_working_task(view, new)):
        return ""
    for node_id in sorted(one.id for one in view.nodes_in(NodeState.DOWN) if is_only_silent(view, one.id)):
        for peer in _immovable_peers(view, node_id, new):
            if peer.id != service.id and not view.ledger.running.count(peer.id):
                return _describe(view, node_id, f"a new task couldn't reach {peer.name} there")
        if ingress_ports(view.nodes.get(node_id)) and routes_of(view, service):
            return _describe(view, node_id, "its proxy couldn't reach a new task")
    return ""


def replaces_working_task(view: View, new: Task) -> bool:
    old = view.tasks.get(new.replaces)
    return old is not None and is_live(old) and is_running(view, old) and not task_eviction_reason(view, old)


def _immovable_peers(view: View, node_id: NodeId, task: Task) -> Iterator[Service]:
    """Yield the services whose data keeps them on a silent host, and that share a network with `task`."""
    networks = {one.network for one in task.attachments}
    for other in sorted(view.tasks_of_node(node_id), key=lambda other: other.id):
        is_peer = other.stranded and any(one.network in networks for one in other.attachments) and is_tied_to_node(view, other)
        if is_peer and (service := view.services.get(other.service_id)) is not None:
            yield service


def _describe(view: View, node_id: NodeId, effect: str) -> str:
    node = node_argument(view, node_id)
    why = f"the daemon on {node} is silent but its host is up, and {effect}"
    return f"{why}; start that daemon, or give up its tasks: `stackd node update --availability drain {node}`"
