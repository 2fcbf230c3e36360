"""Defines which tasks get new connections."""

from __future__ import annotations

from stackd.engine.state.model import AttachedContainer, Task
from stackd.engine.state.task_state import Stranded, TaskState
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View


def takes_traffic(view: View, task: Task | AttachedContainer) -> bool:
    """Return True if virtual IPs, published ports and routes send new connections to a task: it runs, isn't withdrawn or
    stopping, and its node is not down. A task on a silent node qualifies as long as its service has no other.
    """
    if isinstance(task, Task) and task.desired > TaskState.COMPLETE:
        return task.stranded is Stranded.SERVING
    runs = view.status_of(task.id).is_ready and not task.is_withdrawn if isinstance(task, Task) else task.runs
    node = view.node_statuses.get(task.node_id)
    return runs and (node is None or node.state is not NodeState.DOWN)
