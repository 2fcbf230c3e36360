"""Tells an update whose tasks couldn't be prepared from one whose programs don't work (design/063)."""

from __future__ import annotations

from stackd.engine.slots.readiness import is_ready
from stackd.engine.state.model import Service
from stackd.engine.state.status import Rollout
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View


def has_failed_before_start(view: View, service: Service, rollout: Rollout) -> bool:
    """Return True if some task of a failing update hasn't got as far as its start, and all that have are in order."""
    tasks = (task for task in view.each_task_of_service(service.id) if task.rollout == rollout.generation)
    statuses = (view.status_of(task.id) for task in tasks if not is_ready(view, task))
    states = {one.state for one in statuses if not one.is_interrupted} - {TaskState.READY, TaskState.SHUTDOWN}
    return bool(states) and all(state < TaskState.READY or state is TaskState.REJECTED for state in states)
