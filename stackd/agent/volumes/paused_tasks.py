"""Tasks that are paused while the last part of a backup is read.

Before one is paused that stands on disk. So whatever becomes of the agent meanwhile, the next one lets go of it first.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager

from stackd.agent.tasks.runner import Worker
from stackd.agent.tasks.state_store import TaskStateStore
from stackd.base.errors import Retry, TaskFault
from stackd.base.ids import TaskId

log = logging.getLogger(__name__)

RETRY_SECONDS = 0.5


class Holding:
    """The paused tasks of a node; `find` knows their workers. `run` has to run."""

    def __init__(self, store: TaskStateStore, find: Callable[[TaskId], Worker | None]) -> None:
        self._store = store
        self._find = find
        self._paused = frozenset(store.load_paused())
        self._left = set(self._paused)
        """Those that are paused for nobody any more."""
        self._due = asyncio.Event()
        if self._left:
            log.warning("tasks were left paused by a backup: tasks=%s", ",".join(sorted(self._left)))
            self._due.set()

    async def run(self) -> None:
        """Let go of what an earlier life of the agent has paused, and of what could not be let go of at once."""
        while True:
            await self._due.wait()
            self._due.clear()
            for task_id in sorted(self._left):
                await self._let_go(task_id)
            if self._left:
                await asyncio.sleep(RETRY_SECONDS)
                self._due.set()

    @asynccontextmanager
    async def paused(self, workers: Sequence[Worker]) -> AsyncIterator[None]:
        """Nothing runs in these tasks inside the block. Raises TaskFault, and OSError if that can't be noted."""
        ids = [worker.assignment.id for worker in workers]
        self._note(self._paused.union(ids))
        try:
            for worker in workers:
                await worker.controller.pause()
            yield
        finally:
            self._left.update(ids)
            for task_id in ids:
                await self._let_go(task_id)
            self._due.set()

    async def _let_go(self, task_id: TaskId) -> None:
        """Let the task go on; if that isn't possible now, it is tried again."""
        worker = self._find(task_id)
        try:
            if worker is not None:
                await worker.controller.resume()
        except TaskFault as fault:
            log.warning("can't let go of a paused task: task=%s error=%s", task_id, fault.message)
            if fault.retry is not Retry.NEVER:
                return
        self._left.discard(task_id)
        self._note(self._paused - {task_id})

    def _note(self, paused: frozenset[TaskId]) -> None:
        self._store.save_paused(tuple(sorted(paused)))
        self._paused = paused
