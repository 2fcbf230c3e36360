"""Per-service counts of running tasks and of tasks that have yet to start or, for jobs, to complete.

The counts are updated with every task, so that a service's progress is known without scanning thousands of tasks. They are
derived and never stored. A service with no tasks underway may still not have converged: tasks can be missing, surplus or
stopping.
"""

from __future__ import annotations

from stackd.base.ids import ServiceId
from stackd.engine.state.model import Task
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState


def underway_of(task: Task | None, status: TaskStatus | None) -> ServiceId | None:
    """Return the task's service ID if the task has yet to start or, for a job, to complete. Otherwise return None."""
    if task is None or task.desired > TaskState.COMPLETE:
        return None
    if status is None or status.state < TaskState.RUNNING:
        return task.service_id
    return task.service_id if task.iteration and status.state is not TaskState.COMPLETE else None


def running_of(task: Task | None, status: TaskStatus | None) -> ServiceId | None:
    """Return the task's service ID if the task is running and has not been asked to stop. Otherwise return None."""
    if task is None or status is None or task.desired > TaskState.COMPLETE:
        return None
    return task.service_id if status.state is TaskState.RUNNING else None


class TaskCounts:
    """Task counts by service."""

    def __init__(self) -> None:
        self._counts: dict[str, int] = {}

    def fork(self) -> TaskCounts:
        other = TaskCounts()
        other._counts = self._counts.copy()
        return other

    def count(self, service_id: ServiceId) -> int:
        return self._counts.get(service_id, 0)

    def add(self, service_id: ServiceId, by: int) -> None:
        count = self.count(service_id) + by
        if count:
            self._counts[service_id] = count
        else:
            self._counts.pop(service_id, None)
