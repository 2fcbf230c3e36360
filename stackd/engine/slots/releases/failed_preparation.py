"""Tells an update whose tasks couldn't be prepared from one whose programs don't work (design/releases)."""

from __future__ import annotations

from stackd.engine.slots.readiness import is_running_and_healthy
from stackd.engine.slots.started_tasks import was_refused
from stackd.engine.state.model import Service
from stackd.engine.state.status import Rollout
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View

_IN_ORDER = (TaskState.READY, TaskState.SHUTDOWN)


def has_failed_before_start(view: View, service: Service, rollout: Rollout) -> bool:
    """Return True if some task of a failing update hasn't got as far as its program, and all that have are in order."""
    tasks = (task for task in view.each_task_of_service(service.id) if task.rollout == rollout.generation)
    statuses = (view.status_of(task.id) for task in tasks if not is_running_and_healthy(view, task))
    failing = [status for status in statuses if not status.is_interrupted and status.state not in _IN_ORDER]
    return bool(failing) and all(status.state < TaskState.READY or was_refused(status) for status in failing)
