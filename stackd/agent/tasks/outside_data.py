"""Reports the databases and uploads that a task keeps outside its volumes, and gives them to its successor (design/volumes).

Compose restarts the same container after a crash. stackd starts a new one, and copies only these files into it.
"""

from __future__ import annotations

import asyncio
import logging
import posixpath
import time
from pathlib import Path

from msgspec.structs import replace

from stackd.agent.executor.base import Controller
from stackd.agent.layers.copy import check_room, copy_into, database_files, has_file
from stackd.agent.layers.looks import SETTLING_TIME, is_checked
from stackd.agent.layers.records import LayerRecord
from stackd.agent.layers.scan import MAX_ENTRIES
from stackd.agent.layers.watcher import LayerWatcher
from stackd.agent.tasks.progress import TaskProgress
from stackd.base.errors import Retry, TaskFault
from stackd.base.time import SECOND, Instant
from stackd.engine.state.routes.listening import reachable_ports
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.layers import DataFolder, is_in_any, without_disposable
from stackd.engine.state.volumes.outside_data import mount_for
from stackd.engine.state.volumes.slot_volumes import with_slot
from stackd.spec.stack import Mount
from stackd.spec.volumes.anonymous_volumes import is_cache_server
from stackd.spec.volumes.mount_kinds import MountKind, mount_kind
from stackd.spec.volumes.mount_targets import is_database_file

log = logging.getLogger(__name__)

FIRST_LOOK_SECONDS = 2.0
LOOK_GROWTH = 1.1
LONGEST_PAUSE_SECONDS = 60.0
REST_FACTOR = 1000
"""A large layer is read less often, so that the looks take this fraction of a processor at most."""

QUICK_LOOK_ENTRIES = 2_000
LISTEN_POLL_SECONDS = 0.1


class OutsideData:
    """The databases and uploads in one task's writable layer."""

    def __init__(self, task: TaskProgress, controller: Controller, layers: LayerWatcher) -> None:
        self._task = task
        self._controller = controller
        self._layers = layers
        self._serving_at = Instant(0)
        self._received: tuple[str, list[str]] | None = None
        """The name of the predecessor's layer, and its folders that this task has got."""

    async def receive(self) -> None:
        """Copy the data of the replica's last container into the prepared task. Raises TaskFault."""
        source = await self._layers.predecessor_of(self._task.assignment)
        if source is None:
            return
        in_layer = []
        copied = []
        for folder in self._recognized(source.report.folders):
            if folder.is_copied or (folder.has_database and not self._task.assignment.is_single):
                continue
            mount = mount_for(folder, self._task.spec, source.mounted)
            if mount is None and source.image != self._task.spec.container.image:
                continue  # as in a rollback, whose code may not know the database's format
            if await self._copy(source, folder, mount):
                copied.append(folder.path)
                if mount is None:
                    in_layer.append(folder)
        self._received = (source.report.name, copied)
        self._task.amend(replace(self._task.status, outside_data=tuple(in_layer)))

    def note_serving(self) -> None:
        """Note that the task gets requests from now on, although it isn't RUNNING yet."""
        self._serving_at = Instant(time.time_ns())

    async def watch(self) -> None:
        """Look at the layer of a running task again and again."""
        if self._serving_at:
            self._layers.note_serving(self._task.assignment.id, self._serving_at)
        listening = asyncio.create_task(self._await_listener(), name=f"listener of {self._task.status.id}")
        pause = FIRST_LOOK_SECONDS
        rest = 0.0
        try:
            while True:
                await asyncio.sleep(max(pause, rest))
                cpu_seconds = await self.look()
                if self._task.status.outside_data and pause == LONGEST_PAUSE_SECONDS:
                    self._task.repeat()  # managers that were in the middle of an upgrade couldn't store it
                rest = min(REST_FACTOR * cpu_seconds, 10 * LONGEST_PAUSE_SECONDS)
                pause = min(pause * LOOK_GROWTH, LONGEST_PAUSE_SECONDS)
        finally:
            listening.cancel()

    async def look(self, entries: int = MAX_ENTRIES) -> float:
        """Report the files that the task has now. Return the processor time that this took."""
        look = await self._layers.find_folders(self._task.assignment.id, entries)
        if look is None:
            return 0.0
        data = self._recognized(look.folders)
        self._task.amend(replace(self._task.status, outside_data=data, has_other_files=len(data) < len(look.folders)))
        await self.settle()
        return look.cpu_seconds

    async def look_before_end(self) -> None:
        """Look for the last time. If the container stays anyway, a large layer needn't delay its restart."""
        task = self._task.assignment
        stays = self._task.status.outside_data or (task.keeps_container and task.desired <= TaskState.RUNNING)
        await self.look(QUICK_LOOK_ENTRIES if stays else MAX_ENTRIES)

    async def _await_listener(self) -> None:
        """Note when a task without a check begins to serve. Until then, it may be building a scratch database."""
        status = self._task.status
        if is_checked(self._task.assignment, status):
            return
        waited = 0.0
        while waited < SETTLING_TIME / SECOND:
            if reachable_ports(self._controller.listeners(status.pid)):
                self._layers.note_serving(status.id, Instant(time.time_ns()))
                return
            pause = max(LISTEN_POLL_SECONDS, waited / 5)
            await asyncio.sleep(pause)
            waited += pause

    async def settle(self) -> None:
        """End the warning about the predecessor's data, once this task has been ready and can pass the data on itself."""
        if self._received is None or not self._layers.is_located(self._task.assignment.id):
            return
        name, paths = self._received
        self._received = None
        keeper = self._layers.keeper
        keeper.mark_copied(name, paths)
        record = keeper.records.get(name)
        in_layer = {folder.path for folder in self._task.status.outside_data}
        if record is not None and all(folder.path in paths and folder.path in in_layer for folder in record.report.folders):
            await keeper.release([name])  # or each crash would keep another copy

    def _recognized(self, folders: tuple[DataFolder, ...]) -> tuple[DataFolder, ...]:
        """Return the databases and uploads. A cache server saves by default, so its file is data only under Compose's rules."""
        spec = self._task.spec
        is_cache = is_cache_server(spec.container) and not spec.lifecycle
        wanted = without_disposable(folders, self._task.assignment.disposable_paths)
        return tuple(folder for folder in wanted if folder.has_uploads or (folder.has_database and not is_cache))

    async def _copy(self, source: LayerRecord, folder: DataFolder, mount: Mount | None) -> bool:
        """Copy one folder. Return False if its mount has a database of its own. Raises TaskFault."""
        overlays = (overlay for overlay in source.layer.overlays if is_in_any(folder.path, [overlay.target]))
        overlay = max(overlays, key=lambda overlay: len(overlay.target))
        origin = Path(overlay.upper, posixpath.relpath(folder.path, overlay.target))
        if not origin.is_dir():
            return False  # a user has removed the container
        destination = folder.path
        if mount is not None and not is_in_any(folder.path, [mount.target]):
            if is_database_file(mount.target):
                return False
            destination = mount.target
        is_beside_code = folder.has_program and not folder.has_uploads
        writable = mount.target if mount is not None and self._task.spec.container.read_only else "/"
        try:
            databases = []
            if folder.has_database:
                databases = await asyncio.to_thread(database_files, origin, is_recursive=not is_beside_code)
            places = {path: posixpath.normpath(f"{destination}/{path.relative_to(origin)}") for path in (origin, *databases)}
            if mount is not None and not self._is_new(mount):
                for path in databases:
                    if await has_file(self._controller, places[path]):
                        return False
            sources = databases if is_beside_code else [origin]
            if mount is None or mount_kind(mount) is MountKind.LOCAL_VOLUME:
                await asyncio.to_thread(check_room, sources)
            for path in sources:
                await copy_into(self._controller, path, places[path], writable=writable)
        except OSError as error:
            message = f"cannot copy {folder.path} from the previous task's container: {error}"
            message += f"; to start without it, list {folder.path} in `x-stackd.volumes.disposable`"
            raise TaskFault("agent.layer.copy", message, retry=Retry.LATER) from error
        log.info("copied the previous task's data: task=%s from=%s to=%s", self._task.assignment.name, folder.path, destination)
        return True

    def _is_new(self, mount: Mount) -> bool:
        """Return True if a volume was created for this task, so that it can only have the files of the image."""
        assignment = self._task.assignment
        return with_slot(mount.source, assignment.service, assignment.slot) in self._task.status.new_volumes
