"""Reports the databases and uploads that a task keeps outside its volumes (design/volumes)."""

from __future__ import annotations

import asyncio

from msgspec.structs import replace

from stackd.agent.executor.base import Controller
from stackd.agent.layers.looks import is_checked, latest_serving_time
from stackd.agent.layers.scan import MAX_ENTRIES
from stackd.agent.layers.watcher import LayerWatcher
from stackd.agent.tasks.progress import TaskProgress
from stackd.agent.tasks.start_end import until_started
from stackd.base.time import Instant
from stackd.engine.state.routes.listening import reachable_ports
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.layers import DataFolder, without_disposable
from stackd.spec.volumes.anonymous_volumes import is_cache_server

FIRST_LOOK_SECONDS = 2.0
LOOK_GROWTH = 1.1
LONGEST_PAUSE_SECONDS = 60.0
REST_FACTOR = 1000
"""A large layer is read less often, so that the looks take this fraction of a processor at most."""

QUICK_LOOK_ENTRIES = 2_000


class OutsideData:
    """The databases and uploads in one task's writable layer."""

    def __init__(self, task: TaskProgress, controller: Controller, layers: LayerWatcher) -> None:
        self._task = task
        self._controller = controller
        self._layers = layers

    async def watch(self) -> None:
        """Look at the layer of a running task again and again."""
        pause = FIRST_LOOK_SECONDS
        rest = 0.0
        while True:
            await asyncio.sleep(max(pause, rest))
            cpu_seconds = await self.look()
            if self._task.status.outside_data and pause == LONGEST_PAUSE_SECONDS:
                self._task.repeat()  # managers that were in the middle of an upgrade couldn't store it
            rest = min(REST_FACTOR * cpu_seconds, 10 * LONGEST_PAUSE_SECONDS)
            pause = min(pause * LOOK_GROWTH, LONGEST_PAUSE_SECONDS)

    async def look(self, entries: int = MAX_ENTRIES) -> float:
        """Report the files that the task has now. Return the processor time that this took."""
        look = await self._layers.find_folders(self._task.assignment.id, entries)
        if look is None:
            return 0.0
        data = self._recognized(look.folders)
        self._task.amend(replace(self._task.status, outside_data=data, has_other_files=len(data) < len(look.folders)))
        return look.cpu_seconds

    async def look_before_end(self) -> None:
        """Look for the last time. If the container stays anyway, a large layer needn't delay its restart."""
        task = self._task.assignment
        stays = self._task.status.outside_data or (task.keeps_container and task.desired <= TaskState.RUNNING)
        await self.look(QUICK_LOOK_ENTRIES if stays else MAX_ENTRIES)

    async def until_serving(self, early_at: Instant) -> Instant:
        """Wait for the moment from which a running task's writes are no longer part of its start, and return it.

        `early_at` is the moment from which the task got requests before it was RUNNING, or 0.
        """
        status = self._task.status
        moment = early_at or latest_serving_time(self._task.assignment, status)
        is_listening = False
        if not is_checked(self._task.assignment, status):
            moment = await until_started(self._controller, status.pid, moment)
            is_listening = bool(reachable_ports(self._controller.listeners(status.pid)))
        self._layers.note_serving(status.id, moment, is_listening=is_listening)
        return moment

    def _recognized(self, folders: tuple[DataFolder, ...]) -> tuple[DataFolder, ...]:
        """Return the databases and uploads. A cache server saves by default, so its file is data only under Compose's rules."""
        spec = self._task.spec
        is_cache = is_cache_server(spec.container) and not spec.lifecycle
        wanted = without_disposable(folders, self._task.assignment.disposable_paths)
        return tuple(folder for folder in wanted if folder.has_uploads or (folder.has_database and not is_cache))
