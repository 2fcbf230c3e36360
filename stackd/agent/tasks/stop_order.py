"""Orders the stops that reach a node together, as when its host shuts down: a database waits for its local dependents.

Where it can, the leader orders them itself (`engine.slots.ordering.stop_order`).
"""

from __future__ import annotations

from collections.abc import Mapping

from stackd.agent.tasks.runner import TaskRunner
from stackd.api.agent.messages import Assignment
from stackd.base.ids import TaskId


class StopOrder:
    """The waits between the tasks of one node. A dependent's stop ends within its grace period, and so does the wait."""

    def __init__(self, runners: Mapping[TaskId, TaskRunner]) -> None:
        self._runners = runners
        self._waiting: set[TaskId] = set()

    def has_stopping_dependents(self, database: Assignment) -> bool:
        """Return True if a task must wait. Versions whose order is reversed don't wait for each other."""
        dependents = self._stopping_before(database.service)
        if not dependents or self._is_in_cycle(database.service):
            return False
        self._waiting.add(database.id)
        return True

    def wake_databases(self) -> None:
        """Let the waiting tasks ask again, because a task has ended."""
        waiting = list(self._waiting)
        self._waiting.clear()
        for task_id in waiting:
            if (runner := self._runners.get(task_id)) is not None:
                runner.reconsider()

    def _stopping_before(self, service: str) -> set[str]:
        dependents = (runner for runner in self._runners.values() if service in runner.assignment.stops_before)
        return {runner.assignment.service for runner in dependents if runner.is_stopping}

    def _is_in_cycle(self, service: str) -> bool:
        found = set[str]()
        left = self._stopping_before(service)
        while left:
            name = left.pop()
            found.add(name)
            left |= self._stopping_before(name) - found
        return service in found
