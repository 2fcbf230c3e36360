"""Follows the data that a task writes outside its named volumes and host folders, from before its start until its end."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial

from stackd.agent.executor.base import Controller
from stackd.agent.layers.looks import latest_serving_time
from stackd.agent.layers.watcher import LayerWatcher
from stackd.agent.tasks.added_volumes import AddedVolumes
from stackd.agent.tasks.anonymous_volumes import AnonymousVolumes
from stackd.agent.tasks.outside_data import OutsideData
from stackd.agent.tasks.progress import TaskProgress
from stackd.agent.tasks.requested_looks import RequestedLooks
from stackd.base.errors import TaskFault
from stackd.base.time import Instant

log = logging.getLogger(__name__)

RETRY_SECONDS = 5.0


class TaskFiles:
    """One task's anonymous volumes and writable layer. `layers` is None on a node that can't read layers."""

    def __init__(
        self, task: TaskProgress, controller: Controller, layers: LayerWatcher | None, added: AddedVolumes | None = None
    ) -> None:
        self._task = task
        self._added = added
        self._early_at = Instant(0)
        self._volumes = AnonymousVolumes(task, controller)
        self._outside = None if layers is None else OutsideData(task, controller, layers)
        self.requested_looks = RequestedLooks(self.look_now)

    async def lacks_volume(self) -> bool:
        """Return True if the task must be prepared again, because its predecessor has left data since. Raises TaskFault."""
        return await self._volumes.before_start()

    async def check_copy(self) -> None:
        """Raise TaskFault if it is known before the old task's stop that `receive` would wait."""
        if self._added is not None:
            await self._added.check_early()

    async def receive(self) -> None:
        """Copy the data of the replica's last container into the volumes that the task adds for it. Raises TaskFault."""
        if self._added is not None:
            await self._added.before_start()

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Report the data that the running task writes during a block."""
        watches = [] if self._task.is_job else [self._volumes.watch, self.requested_looks.serve]
        if self._outside is not None and self._task.assignment.layer_owner:
            watches += [self._outside.watch, partial(self._follow_start, self._outside)]
        running = [asyncio.create_task(self._retry(watch), name=f"files of {self._task.status.id}") for watch in watches]
        try:
            yield
        finally:
            for watch in running:
                watch.cancel()

    def note_serving(self) -> None:
        """Note that the task gets requests from now on, although it isn't RUNNING yet."""
        self._early_at = Instant(time.time_ns())

    async def look_now(self) -> None:
        """Report the data that the task has now. Raises TaskFault."""
        await self._volumes.keep_written()
        if self._outside is not None:
            await self._outside.look()

    async def before_end(self) -> None:
        """Look for the last time, so that the report of the task's end has its data. Raises TaskFault.

        That goes for a stop too: Redis may write its first file then.
        """
        await self._volumes.keep_written()
        if self._outside is not None:
            await self._outside.look_before_end()
        if self._added is not None:
            now = Instant(time.time_ns())
            serving_at = self._early_at or latest_serving_time(self._task.assignment, self._task.status)
            await self._added.end_start(min(now, serving_at), is_serving=serving_at <= now)

    async def _follow_start(self, outside: OutsideData) -> None:
        if self._added is not None:
            self._added.note_running()
        moment = await outside.until_serving(self._early_at)
        if self._added is not None:
            await self._added.end_start(moment, is_serving=True)

    async def _retry(self, watch: Callable[[], Awaitable[None]]) -> None:
        while True:
            try:
                return await watch()
            except TaskFault as fault:  # the runner reports an unavailable runtime
                log.debug("failed to look at a task's files: task=%s error=%s", self._task.assignment.name, fault)
            await asyncio.sleep(RETRY_SECONDS)
