"""The hint for a task that no node takes. Pure."""

from __future__ import annotations

from stackd.engine.schedule.writer_gate import VOLUME_SHARED
from stackd.engine.state.model import Service, Task
from stackd.engine.state.task_waits import EXCUSED
from stackd.engine.state.view import View
from stackd.manager.views.placement import change_for

_NEXT_FOR_NO_NODE = {
    "schedule.constraints": "change the constraints, or label a node with `stackd node update --label-add KEY=VALUE NODE`",
    "schedule.resources": "lower the service's resource reservations, or add a node",
    "schedule.max_per_node": "raise `max_replicas_per_node`, or add a node",
    "schedule.port_in_use": "publish another port, or add a node",
    "schedule.network_owner": "get that service running, or move it with `stackd service update --force SERVICE`",
    "schedule.volume_stale": "choose the data to keep: run `stackd volume ls`, then `stackd volume release --to NODE NAME`",
}
"""Generic fix for an unschedulable task, by reason code. Used when nodes are not compared individually."""

_INSTEAD = {"schedule.constraints": "change the constraints", "schedule.volume_elsewhere": "", "schedule.volume_stale": ""}
"""Alternative fix for an unschedulable task, by reason code. For other codes the alternative is to add a node."""


def advice_on_placement(view: View, service: Service, task: Task) -> str:
    """Return the easiest change that gives a pending task a node."""
    code = view.status_of(task.id).reason
    if code in (*EXCUSED, VOLUME_SHARED):
        return ""  # no other node would help, and the reason or the missing node's problem has the commands
    all_nodes = f"run `stackd why {service.name}` to compare the nodes"
    if change := change_for(view, service, task):
        instead = _INSTEAD.get(code, "add a node")
        return f"{change}{f', or {instead}' if instead else ''}; {all_nodes}"
    return f"{told}; {all_nodes}" if (told := _NEXT_FOR_NO_NODE.get(code)) else all_nodes
