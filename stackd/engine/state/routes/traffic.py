"""Defines which tasks get new connections."""

from __future__ import annotations

from stackd.base.ids import TaskId
from stackd.engine.state.model import AttachedContainer, Task
from stackd.engine.state.task_state import Stranded, TaskState
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View


def takes_traffic(view: View, task: Task | AttachedContainer) -> bool:
    """Return True if virtual IPs, published ports and routes send new connections to a task: it runs, isn't withdrawn or
    stopping, and its node is not down. A task on a silent node qualifies as long as its service has no other.
    """
    if not isinstance(task, Task):
        runs = task.runs
    elif task.desired > TaskState.COMPLETE:
        return task.stranded is Stranded.SERVING
    else:
        runs = view.status_of(task.id).is_running_or_serves_early and not task.is_withdrawn
    node = view.node_statuses.get(task.node_id)
    return runs and (node is None or node.state is not NodeState.DOWN)


def is_failing(view: View, task: Task) -> bool:
    """Return True if a task has turned unhealthy. It may take traffic all the same."""
    status = view.status_of(task.id)
    return status.state is TaskState.RUNNING and bool(status.failed_check)


def relieved_task(view: View, task: Task) -> TaskId | None:
    """Return the predecessor that gets no new requests or connections wherever `task` gets them (design/routes).

    Each balancer applies this to the tasks that it can use, so it returns to the predecessor without asking the leader. A task
    that is in doubt only shares the traffic: a canary, and one that is unhealthy, follows a crash or lacks one of its ports.
    The proxy also waits until the task has answered (`ingress.versions`).
    """
    predecessor = view.tasks.get(task.replaces)
    if predecessor is None or predecessor.spec == task.spec:
        return None
    service = view.services.get(task.service_id)
    if service is None or not service.settings.switches_at_once:
        return None
    status = view.status_of(task.id)
    lacks_port = status.serves_early and bool(status.missing_ports)
    if task.is_canary or task.failures or lacks_port or is_failing(view, task):
        return None
    return predecessor.id


def relieved_moving_task(view: View, task: Task) -> TaskId | None:
    """Return a second task that `task` relieves, because the update has reached a replica that is moving to another node.

    Such a replica has two old tasks: the one that leaves its node, and its replacement, which is the `relieved_task`.
    """
    relieved = relieved_task(view, task)
    predecessor = view.tasks.get(relieved) if relieved else None
    if predecessor is None:
        return None
    leaving = view.tasks.get(predecessor.replaces)
    if leaving is None or leaving.spec != predecessor.spec:
        return None
    return leaving.id
