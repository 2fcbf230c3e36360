"""Pauses tasks during the final pass of a volume backup.

A task is recorded on disk before it is paused, so that a restarted agent resumes it after a crash.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from weakref import WeakValueDictionary

from stackd.agent.tasks.runner import TaskRunner
from stackd.agent.tasks.state_store import TaskStateStore
from stackd.base.errors import Retry, TaskFault
from stackd.base.ids import TaskId

log = logging.getLogger(__name__)

RETRY_SECONDS = 0.5


class PausedTasks:
    """Pauses tasks during a volume backup, and makes sure that they are resumed, even after an agent crash. `find` looks up a
    task by ID. `run` must be running, to retry failed resumes.
    """

    def __init__(self, store: TaskStateStore, find: Callable[[TaskId], TaskRunner | None]) -> None:
        self._store = store
        self._find = find
        self._paused = frozenset(store.load_paused())
        self._to_resume = set(self._paused)
        """Tasks that are still paused although no backup needs that any more."""
        self._due = asyncio.Event()
        self._turns: WeakValueDictionary[TaskId, asyncio.Lock] = WeakValueDictionary()
        if self._to_resume:
            log.warning("resuming tasks that an interrupted backup left paused: tasks=%s", ",".join(sorted(self._to_resume)))
            self._due.set()

    async def run(self) -> None:
        """Resume the tasks that a previous agent process left paused, and retry failed resumes, until cancelled."""
        while True:
            await self._due.wait()
            self._due.clear()
            for task_id in sorted(self._to_resume):
                await self._resume(task_id)
            if self._to_resume:
                await asyncio.sleep(RETRY_SECONDS)
                self._due.set()

    @asynccontextmanager
    async def paused(self, runners: Sequence[TaskRunner]) -> AsyncIterator[None]:
        """Pause these tasks inside the block. Raises TaskFault, or OSError if the pause can't be recorded on disk.

        The backups of one task's volumes take turns, or the first to end would resume it while another still reads.
        """
        ids = [runner.assignment.id for runner in runners]
        async with AsyncExitStack() as turns:
            for task_id in sorted(set(ids)):
                await turns.enter_async_context(self._turns.setdefault(task_id, asyncio.Lock()))
            self._save(self._paused.union(ids))
            self._to_resume.difference_update(ids)
            try:
                for runner in runners:
                    await runner.controller.pause()
                yield
            finally:
                self._to_resume.update(ids)
                for task_id in ids:
                    await self._resume(task_id)
                self._due.set()

    async def _resume(self, task_id: TaskId) -> None:
        """Resume a task. After a transient error it stays queued for a retry."""
        runner = self._find(task_id)
        try:
            if runner is not None:
                await runner.controller.resume()
        except TaskFault as fault:
            log.warning("failed to resume a paused task: task=%s error=%s", task_id, fault.message)
            if fault.retry is not Retry.NEVER:
                return
        self._to_resume.discard(task_id)
        self._paused -= {task_id}
        try:
            self._save(self._paused)
        except OSError as error:  # the other tasks must still be resumed, and resuming this one again is harmless
            log.warning("failed to save the list of paused tasks: error=%s", error)

    def _save(self, paused: frozenset[TaskId]) -> None:
        self._store.save_paused(tuple(sorted(paused)))
        self._paused = paused
