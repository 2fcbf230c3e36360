"""Gives a task the data of its replica's last container, if its release adds a volume or host folder for that data."""

from __future__ import annotations

import asyncio
import hashlib
import logging
import os
import posixpath
import shlex
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

from stackd.agent.executor.base import Controller, Executor, TaskContext, VolumeBackend
from stackd.agent.executor.templates import expand_mount
from stackd.agent.layers.records import LayerRecord
from stackd.agent.layers.watcher import LayerWatcher
from stackd.agent.tasks.progress import TaskProgress
from stackd.agent.volume_copy.copier import VolumeCopier
from stackd.agent.volume_copy.marks import CopyMark, Step
from stackd.agent.volume_copy.routes import STORAGE, Route, routes_of
from stackd.agent.volume_copy.transfer import ConflictError, NoRoomError, Order, check_copy, finish_interrupted, note_start
from stackd.api.agent.task_request import TaskRequest
from stackd.base.errors import Retry, TaskFault
from stackd.base.time import Instant
from stackd.engine.state.values.layers import is_in_any, without_disposable
from stackd.engine.state.volumes.persistent_volumes import names_overlap
from stackd.spec.stack import Mount, MountType
from stackd.spec.volumes.mount_kinds import mount_kind

log = logging.getLogger(__name__)

MOUNT_SECONDS = 60.0
MOUNT_POLL_SECONDS = 0.1


class AddedVolumes:
    """The copies into one task's mounts."""

    def __init__(
        self,
        task: TaskProgress,
        controller: Controller,
        executor: Executor,
        volumes: VolumeBackend,
        layers: LayerWatcher,
        copier: VolumeCopier,
    ) -> None:
        self._task = task
        self._controller = controller
        self._executor = executor
        self._volumes = volumes
        self._layers = layers
        self._copier = copier
        self._prepared_at = Instant(0)

    async def before_start(self) -> None:
        """Return once every mount of the prepared task has all of its copy, or none. Raises TaskFault."""
        self._prepared_at = self._prepared_at or self._task.status.at
        await self._finish_interrupted()
        source = await self._source()
        if source is None:
            return
        for route in self._routes(source):
            try:
                await self._copy(source, route, self._carry_out)
            except OSError as error:
                raise _cannot_copy(route, error) from error

    async def check_early(self) -> None:
        """Raise TaskFault if a copy is sure to wait. The old task stops only for a prepared one, so it serves meanwhile."""
        copies_from = self._task.assignment.copies_from
        source = self._layers.keeper.records.of_task(copies_from) if copies_from else None
        if source is None or source.report.ended_at:
            return
        self._prepared_at = self._prepared_at or Instant(time.time_ns())
        for route in self._routes(source):
            try:
                await self._copy(source, route, self._check)
            except NoRoomError as error:
                raise _cannot_copy(route, error) from error
            except OSError as error:  # the old task may be changing its files
                log.info("failed to check a copy in advance: task=%s error=%s", self._task.assignment.name, error)

    def note_running(self) -> None:
        """End the warning about the old container, now that its data is in use."""
        for mark in self._own_marks():
            self._layers.keeper.mark_copied(mark.layer, [mark.folder])

    async def end_start(self, moment: Instant, *, is_serving: bool) -> None:
        """Note the moment at which the task has begun to serve, or has ended without that."""
        for mark in self._own_marks():
            try:
                await self._copier.run(
                    mark.storage, partial(note_start, mark.key, self._copier.marks, moment, is_serving=is_serving)
                )
            except OSError as error:  # a second attempt then asks before it replaces the copy
                log.warning("failed to note the first start on a copy: task=%s error=%s", self._task.assignment.name, error)

    def _own_marks(self) -> list[CopyMark]:
        return [mark for mark in self._copier.marks.all() if mark.receiver == self._task.assignment.id]

    async def _source(self) -> LayerRecord | None:
        """Return the container to copy from, after the last look at it. Raises TaskFault while its task may still write."""
        task = self._task.assignment
        if not task.layer_owner or not any(mount_kind(mount) in STORAGE for mount in self._task.spec.container.mounts):
            return None
        if task.predecessor is None:
            return await self._unnamed_source()
        if not task.copies_from:
            return None
        source = await self._layers.ended_layer(task.copies_from)
        for record in self._layers.keeper.records.all():
            if source is None and task.copies_from in record.tasks and self._routes(record):
                message = "waiting for the previous task to stop, to copy its data into the added volume"
                raise TaskFault("agent.layer.copy", message, retry=Retry.LATER)
        return source

    async def _unnamed_source(self) -> LayerRecord | None:
        """Return the replica's last container on this node, because a leader of the previous release names none."""
        return await self._layers.predecessor_of(self._task.assignment)

    def _routes(self, source: LayerRecord) -> list[Route]:
        disposable = self._task.assignment.disposable_paths
        marked = {(mark.layer, mark.folder) for mark in self._copier.marks.all()}
        routes = []
        for folder in without_disposable(source.report.folders, disposable):
            is_rescued = folder.is_copied and (source.report.name, folder.path) not in marked
            if (folder.has_database or folder.has_uploads) and not is_rescued:
                routes += routes_of(folder, self._task.spec, source.mounted, disposable)
        return routes

    async def _copy(self, source: LayerRecord, route: Route, act: Callable[[Order], Awaitable[None]]) -> None:
        task = self._task.assignment
        overlays = [overlay for overlay in source.layer.overlays if is_in_any(route.origin, [overlay.target])]
        overlay = max(overlays, key=lambda overlay: len(overlay.target), default=None)
        if overlay is None or not os.path.isdir(overlay.upper):
            log.warning("the container with the data for a new volume is gone: task=%s folder=%s", task.name, route.origin)
            return
        mount = await self._expanded(route.mount)
        async with self._opened(mount) as (root, workspace):
            if root.is_file():
                return  # a single file, which the user provides
            name = "\0".join((self._replica, route.origin, mount.source, mount.subpath, route.prefix))
            mark = CopyMark(
                key=hashlib.sha256(name.encode()).hexdigest()[:16],
                replica=self._replica,
                folder=route.folder.path,
                storage=mount.source,
                root=str(root),
                workspace=str(workspace),
                source=source.task,
                layer=source.report.name,
                receiver=task.id,
            )
            is_new = mount.source in self._task.status.new_volumes
            try:
                await act(Order(route, overlay, mark, self._prepared_at if is_new else Instant(0)))
            except ConflictError as conflict:
                if task.predecessor is None and self._is_settled_by_previous_release(mark):
                    return
                is_reachable = mount.type is MountType.BIND or workspace != root
                message = _describe_conflict(route, mark, conflict, is_reachable=is_reachable)
                raise TaskFault("agent.layer.two_databases", message, retry=Retry.LATER) from None

    async def _check(self, order: Order) -> None:
        await self._copier.run(order.mark.storage, partial(check_copy, order, self._copier.marks))

    async def _carry_out(self, order: Order) -> None:
        self._copier.forget_others({record.report.name for record in self._layers.keeper.records.all()})
        if not self._task.status.error:
            self._task.set_message(f"copying {order.route.origin} from the previous task's container")
        await self._copier.copy(order)

    def _is_settled_by_previous_release(self, mark: CopyMark) -> bool:
        """Return True if the mount's database is none of our copies. That release has then served it, and may have for days."""
        return self._copier.marks.get(mark.key) is None

    @property
    def _replica(self) -> str:
        return f"{self._task.assignment.service}.{self._task.assignment.slot}"

    async def _finish_interrupted(self) -> None:
        """Settle the copies into the task's mounts, whichever task has begun them. Raises TaskFault."""
        marks = self._copier.marks
        for mount in self._task.spec.container.mounts if marks.all() else ():
            if mount_kind(mount) not in STORAGE:
                continue
            mount = await self._expanded(mount)
            await self._copier.wait(mount.source)
            for mark in marks.all():
                if mark.step is not Step.SETTLED and names_overlap(mount.source, mark.storage):
                    try:
                        async with self._opened(mount):
                            await self._copier.run(mark.storage, partial(finish_interrupted, mark.key, marks))
                    except OSError as error:
                        message = f"cannot finish the interrupted copy of {mark.folder} to {mark.storage}: {error}"
                        raise TaskFault("agent.layer.copy", message, retry=Retry.LATER) from error
        for mark in marks.all():
            if mark.step is Step.STAGING and mark.replica == self._replica:  # its release was taken back
                try:
                    await self._copier.run(mark.storage, partial(finish_interrupted, mark.key, marks))
                except OSError as error:
                    log.warning("failed to delete an unfinished copy: place=%s error=%s", mark.workspace, error)

    async def _expanded(self, mount: Mount) -> Mount:
        if "{{" not in mount.source:
            return mount
        return expand_mount(mount, TaskContext(self._task.assignment, self._task.spec, {}), await self._executor.describe())

    @asynccontextmanager
    async def _opened(self, mount: Mount) -> AsyncIterator[tuple[Path, Path]]:
        """Yield a mount's directory on the host, and one for the work on it, which tasks don't see if that is possible."""
        if mount.type is MountType.BIND:
            is_created = mount.create_host_path or mount.source in self._task.assignment.new_folders
            if is_created and not os.path.exists(mount.source):
                os.makedirs(mount.source, exist_ok=True)  # Docker would do so only at the start
            yield Path(mount.source), Path(mount.source)
            return
        try:
            folder = await self._volumes.volume_folder(mount.source)
        except TaskFault as fault:
            if fault.code != "agent.docker.volume_elsewhere":
                raise
        else:
            if folder is None:
                raise OSError(f"volume {mount.source} has disappeared")
            yield _inside(folder, mount), folder if os.path.ismount(folder) else folder.parent
            return
        # Docker mounts a volume with a driver or options only for a running container, or while it waits for an archive.
        session = await self._controller.handle_request(TaskRequest("PUT", "archive", {"path": mount.target}))
        try:
            root = _inside(await self._await_mount(mount.source), mount)
            yield root, root
        finally:
            await session.close()

    async def _await_mount(self, volume: str) -> Path:
        for _ in range(int(MOUNT_SECONDS / MOUNT_POLL_SECONDS)):
            if (folder := await self._volumes.mounted_folder(volume)) is not None:
                return folder
            await asyncio.sleep(MOUNT_POLL_SECONDS)
        raise OSError(f"Docker hasn't mounted volume {volume} where stackd can reach it")


def _inside(volume: Path, mount: Mount) -> Path:
    """Return the part of a volume that a task mounts. Raises OSError."""
    folder = volume.resolve() / mount.subpath
    if folder.resolve() != folder:
        raise OSError(f"{mount.subpath} in volume {mount.source} leads through a link")
    return folder


def _cannot_copy(route: Route, error: OSError) -> TaskFault:
    paths = ", ".join(route.folder.databases if route.takes_only_databases else ()) or route.folder.path
    message = f"cannot copy {route.origin} from the previous task's container to {route.mount.source}: {error}"
    message += f"; to start without it, list {paths} in `x-stackd.volumes.disposable`"
    return TaskFault("agent.layer.copy", message, retry=Retry.LATER)


def _describe_conflict(route: Route, mark: CopyMark, conflict: ConflictError, *, is_reachable: bool) -> str:
    path = route.in_container(conflict.database.path)
    place = posixpath.join(mark.root, conflict.database.path).rstrip("/")
    move = f'mv -t "$(mktemp -d {shlex.quote(place)}.old-XXXX)"'
    if not is_reachable:
        step = f"move {conflict.database.path or 'all files'} out of the volume"
    elif conflict.database.is_directory:
        step = f"run `find {shlex.quote(place)} -mindepth 1 -maxdepth 1 -exec {move} {{}} +` on the task's node"
    else:
        step = f"run `{move} {shlex.join(posixpath.join(mark.root, file) for file in conflict.files)}` on the task's node"
    return (
        f"waiting, because {mark.storage} and the previous task's container have different data in {path}; "
        f"to use that of {mark.storage}, list {path} in `x-stackd.volumes.disposable`; to use the container's, {step}"
    )
