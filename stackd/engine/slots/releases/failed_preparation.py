"""Tells an update whose tasks couldn't be prepared from one whose programs don't work (design/releases)."""

from __future__ import annotations

from stackd.engine.slots.readiness import is_running_and_healthy
from stackd.engine.state.model import Service
from stackd.engine.state.status import Rollout, TaskStatus
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View

_IN_ORDER = (TaskState.READY, TaskState.SHUTDOWN)


def has_failed_before_start(view: View, service: Service, rollout: Rollout) -> bool:
    """Return True if some task of a failing update hasn't got as far as its program, and all that have are in order."""
    tasks = (task for task in view.each_task_of_service(service.id) if task.rollout == rollout.generation)
    statuses = (view.status_of(task.id) for task in tasks if not is_running_and_healthy(view, task))
    failing = [status for status in statuses if not status.is_interrupted and status.state not in _IN_ORDER]
    return bool(failing) and all(status.state < TaskState.READY or was_refused(status) for status in failing)


def was_refused(status: TaskStatus) -> bool:
    """Return True if a task has ended because its node couldn't prepare it, or couldn't execute its program."""
    return status.state is TaskState.REJECTED or status.never_ran
