"""Ties the tasks of a node that share a network namespace (`network_mode: service:NAME`) to the task that owns it.

A task that outlived the owner would have no network and still count as running. So it is stopped when the owner has ended or is
about to, and the owner is stopped only after it. This needs no manager.
"""

from __future__ import annotations

from collections.abc import Mapping

from stackd.agent.tasks.runner import TaskRunner
from stackd.base.ids import TaskId
from stackd.engine.state.task_state import TaskState, is_terminal


class SharedNetworks:
    """Tracks which of a node's tasks run in another task's network namespace. `runners` is a live view of the node's tasks."""

    def __init__(self, runners: Mapping[TaskId, TaskRunner]) -> None:
        self._runners = runners
        self._users: dict[TaskId, TaskRunner] = {}

    def add(self, runner: TaskRunner) -> None:
        id, owner = runner.assignment.id, runner.assignment.network_task
        runner.is_network_in_use = lambda: any(
            user.is_started and user.assignment.network_task == id for user in self._users.values()
        )
        if owner:
            self._users[id] = runner
            runner.has_lost_network = lambda: self._is_ending(owner)

    def remove(self, task: TaskId) -> None:
        self._users.pop(task, None)

    def reconsider(self) -> None:
        """Make the tasks that share a network namespace re-evaluate their next step, because one of them may have changed
        state.
        """
        for user in self._users.values():
            user.reconsider()
            if (owner := self._runners.get(user.assignment.network_task)) is not None:
                owner.reconsider()

    def _is_ending(self, task: TaskId) -> bool:
        runner = self._runners.get(task)
        return runner is None or runner.assignment.desired > TaskState.COMPLETE or is_terminal(runner.status.state)
