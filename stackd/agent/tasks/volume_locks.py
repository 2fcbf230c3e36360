"""Keeps a node's tasks from starting to use a volume while it is backed up, restored or moved."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

from stackd.agent.tasks.progress import TaskProgress
from stackd.agent.tasks.runner import TaskRunner
from stackd.agent.tasks.state_store import TaskStateStore
from stackd.agent.tasks.task_data import data_names, may_get_volume
from stackd.base.ids import TaskId
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.volumes.backup_folders import reaches_folder

Stacks = tuple[str, ...] | None
"""The stacks whose tasks are meant, or None for all."""


class VolumeLocks:
    """The locks on a node's volumes. `runners` is the node's live table of tasks, and `status_changed` is set at each change of
    a task's status.
    """

    def __init__(self, runners: Mapping[TaskId, TaskRunner], store: TaskStateStore, status_changed: asyncio.Event) -> None:
        self._runners = runners
        self._store = store
        self._status_changed = status_changed
        self._locks: Counter[tuple[str, Stacks]] = Counter()
        self._leaving: list[str] = []
        self._interrupted_moves: list[str] = []
        """Volumes whose move was interrupted. They stay locked until a manager sends a complete set of assignments."""

    def restore(self) -> None:
        """Lock the volumes that were moving when the previous agent process ended."""
        for volume in self._store.load_leaving():
            self._lock_until_resync(volume)

    def users_of(self, volume: str, stacks: Stacks = None) -> list[TaskRunner]:
        """Return the state machines of this node's tasks that use a volume and are in a state from PREPARING to RUNNING."""
        return [
            runner
            for runner in self._runners.values()
            if TaskState.PREPARING <= runner.status.state <= TaskState.RUNNING
            and _uses(runner, volume)
            and _is_among(runner, stacks)
        ]

    async def wait_unused(self, volume: str, stacks: Stacks = None) -> None:
        """Wait until no task uses the volume."""
        while self.users_of(volume, stacks):
            self._status_changed.clear()
            await self._status_changed.wait()

    def uses_locked_volume(self, task: TaskProgress) -> bool:
        locked = (name for name, stacks in self._locks if _is_among(task, stacks))
        return any(_uses(task, name) or may_get_volume(task, name) for name in locked)

    @asynccontextmanager
    async def lock_volume(self, volume: str, stacks: Stacks = None) -> AsyncIterator[None]:
        """Prevent tasks from starting to use the volume inside the block."""
        self._locks[volume, stacks] += 1
        self._wake_runners()
        try:
            yield
        finally:
            self._locks -= Counter([(volume, stacks)])
            self._wake_runners()

    @asynccontextmanager
    async def lock_for_move(self, volume: str) -> AsyncIterator[None]:
        """Lock a volume inside the block while it moves to another node. Raises OSError.

        If the session or the agent ends inside the block, the outcome of the move is unknown. The volume then stays locked
        until a manager sends a complete set of assignments.
        """
        self._save_leaving(volume)
        async with self.lock_volume(volume):
            try:
                yield
            except asyncio.CancelledError:
                self._lock_until_resync(volume)
                raise
            finally:
                self._leaving.remove(volume)
        self._save_leaving()

    def end_interrupted_moves(self) -> None:
        """Unlock the volumes of interrupted moves, once a complete set of assignments has shown where they belong."""
        if self._interrupted_moves:
            self._locks -= Counter((volume, None) for volume in self._interrupted_moves)
            self._interrupted_moves.clear()
            self._save_leaving()
            self._wake_runners()

    def _lock_until_resync(self, volume: str) -> None:
        self._locks[volume, None] += 1
        self._interrupted_moves.append(volume)

    def _save_leaving(self, *volumes: str) -> None:
        self._store.save_leaving((*self._interrupted_moves, *self._leaving, *volumes))
        self._leaving.extend(volumes)

    def _wake_runners(self) -> None:
        for runner in self._runners.values():
            runner.reconsider()


def _uses(task: TaskRunner | TaskProgress, data: str) -> bool:
    return data in data_names(task.assignment, task.spec, task.status) or reaches_folder(task.spec, data)


def _is_among(task: TaskRunner | TaskProgress, stacks: Stacks) -> bool:
    return stacks is None or task.assignment.stack in stacks
