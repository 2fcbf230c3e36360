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
        if runner.assignment.network_task:
            self._users[runner.assignment.id] = runner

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

    def wake_users_of(self, owner: TaskId) -> None:
        for user in self._users.values():
            if user.assignment.network_task == owner:
                user.reconsider()

    def is_in_use(self, owner: TaskId) -> bool:
        """Return True while another task runs in the network namespace of `owner`."""
        return any(user.is_started and user.assignment.network_task == owner for user in self._users.values())

    def lacks_container(self, owner: TaskId) -> bool:
        """Return True if the task `owner` has to get its container before another task can be tied to that."""
        runner = self._runners.get(owner)
        return runner is not None and (runner.status.state < TaskState.READY or runner.lacks_container)

    def is_lost(self, owner: TaskId) -> bool:
        """Return True if the task `owner` has ended or is about to. A task with its own network namespace has the owner ""."""
        if not owner:
            return False
        runner = self._runners.get(owner)
        return runner is None or runner.assignment.desired > TaskState.COMPLETE or is_terminal(runner.status.state)
