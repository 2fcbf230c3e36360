"""Holds back the replacements that would be cut off from a database whose host is alive but whose daemon is silent.

A silent daemon learns of no new task, so its tasks can't answer one. Their clients on the same host still reach them, and
replacing those would turn a stopped daemon into an outage.
"""

from __future__ import annotations

from stackd.base.ids import TaskId
from stackd.engine.schedule.placement import PlacementFailure
from stackd.engine.slots.stranded import is_tied_to_node
from stackd.engine.state.model import Service, Task
from stackd.engine.state.view import View
from stackd.engine.state.volume_copies import node_argument


def blocked_by_silent_hosts(view: View, service: Service, tasks: list[Task]) -> dict[TaskId, PlacementFailure]:
    """Return those of a service's pending tasks that must wait for their predecessor's daemon, each with the reason."""
    stranded = {task.slot: task for task in view.stranded_tasks(service.id) if task.slot}
    blocked = {}
    for task in tasks:
        if (old := stranded.get(task.slot)) is not None and (peer := _immovable_peer(view, old)) is not None:
            node = node_argument(view, old.node_id)
            why = f"the daemon on {node} is silent but its host is up, and a new task couldn't reach {peer.name} there"
            message = f"{why}; start that daemon, or give up its tasks: `stackd node update --availability drain {node}`"
            blocked[task.id] = PlacementFailure("schedule.daemon_silent", message, lacks_room=False)
    return blocked


def _immovable_peer(view: View, task: Task) -> Service | None:
    """Return a service whose data keeps it on a stranded task's live host, and that shares a network with the task."""
    node = view.node_statuses.get(task.node_id)
    if node is None or not node.host_answers or is_tied_to_node(view, task):
        return None
    networks = {one.network for one in task.attachments}
    for other in sorted(view.tasks_of_node(node.id), key=lambda other: other.id):
        if other.stranded and any(one.network in networks for one in other.attachments) and is_tied_to_node(view, other):
            return view.services.get(other.service_id)
    return None
