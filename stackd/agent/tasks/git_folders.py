"""Decides when the directories from git that a node's tasks mount are changed (design/volumes).

A writable one is a volume. It has the files of the task that has started last, among those that still run.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from stackd.agent.executor.base import ImageBackend, VolumeBackend, before_program
from stackd.agent.executor.monitor.disk import is_disk_full
from stackd.agent.executor.pull_policy import pin_image_digest
from stackd.agent.git_folders.merge import (
    COPIES,
    NO_FILES,
    GitFiles,
    Merge,
    MergeRecord,
    begin_record,
    find_conflicts,
    read_record,
    settle_owner,
)
from stackd.agent.git_folders.mount_points import inner_mounts, make_mount_points
from stackd.agent.git_folders.owners import find_owner
from stackd.agent.git_folders.tree import Tree
from stackd.agent.tasks.mounted_files import MountedFiles
from stackd.agent.tasks.progress import TaskProgress
from stackd.agent.tasks.runner import TaskRunner
from stackd.api.agent.data_paths import FileConflictsReport, FileConflictsRequest
from stackd.base.errors import Retry, StackdError, TaskFault
from stackd.base.ids import TaskId
from stackd.content.file_versions import as_text
from stackd.engine.state.status import FileConflict
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.spec.stack import Mount, TaskSpec
from stackd.spec.volumes.git_volumes import git_volumes, prefers_git
from stackd.util.shielding import in_thread

log = logging.getLogger(__name__)


REPORTED_CONFLICTS = 10
"""Maximum number of files that a task's status names."""


class GitFolders:
    """The directories from git of one node. `runners` is its live table of tasks."""

    def __init__(
        self,
        runners: Mapping[TaskId, TaskRunner],
        files: MountedFiles,
        images: ImageBackend,
        volumes: VolumeBackend,
        group: asyncio.TaskGroup,
    ) -> None:
        self._runners = runners
        self._files = files
        self._images = images
        self._volumes = volumes
        self._group = group
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._reporters: dict[TaskId, TaskProgress] = {}
        """The running tasks whose status has conflicts. The start of another task may settle those."""

    async def prepare(self, task: TaskProgress) -> None:
        """Fetch a task's files, and fill its new volumes. No file changes in a volume that has data. Raises StackdError."""
        await self._files.fetch(task.spec)
        for volume, mount in git_volumes(task.spec).items():
            async with self._opened(mount) as folder:
                record = await self._record(folder, mount, task.spec.container.user)
                if record.content is None:
                    await self._merge(folder, record, task.spec, mount)
                for subpath in {one.subpath for one in task.spec.container.mounts if one.source == volume and one.subpath}:
                    try:
                        await asyncio.to_thread(Tree(folder).make_directory, subpath)
                    except NotADirectoryError as error:
                        message = f"cannot mount {mount.seeded_from}/{subpath}: the volume {volume} has a link or a file there"
                        raise TaskFault("agent.files", message, hint=f"put a directory at {folder / subpath}") from error
        await self._make_mount_points(task)

    async def before_start(self, task: TaskProgress) -> None:
        """Give a task's volumes the files of its commit, and report those that couldn't be changed. Raises TaskFault."""
        conflicts = []
        with before_program():
            for volume, mount in git_volumes(task.spec).items():
                async with self._opened(mount) as folder:
                    record = await self._record(folder, mount, task.spec.container.user)
                    if record.content == mount.content or not self._is_straggler(task, mount, record):
                        paths = await self._merge(folder, record, task.spec, mount)
                        conflicts += [FileConflict(volume=volume, path=as_text(path)) for path in paths]
                    await self._settle_owners(task, volume, folder, record)
            await self._make_mount_points(task)  # the node may have lacked the image before
        task.amend(replace(task.status, file_conflicts=tuple(conflicts[:REPORTED_CONFLICTS])))
        if conflicts:
            self._reporters[task.assignment.id] = task

    def after_end(self, ended: TaskRunner) -> None:
        """Give the tasks that still run their files back. After a failed job or replica, no start might do that."""
        self._reporters.pop(ended.assignment.id, None)
        for mount in git_volumes(ended.spec).values():
            if any(used.content != mount.content for _, used in self._users(mount.source)):
                self._group.create_task(self._return_files(mount), name=f"files of {mount.source}")

    async def find_conflicts(self, request: FileConflictsRequest) -> FileConflictsReport:
        """Report the files that both a commit and the program have changed. None of the volume's files is changed."""
        try:
            folder = await self._volumes.volume_folder(request.deployed.source)
            if folder is None or not await asyncio.to_thread(any, folder.glob("*")):
                return FileConflictsReport()
            deployed = await self._files_of(request.deployed)
            wanted = await self._files_of(request.wanted)
            async with self._opened(request.deployed):
                record = await self._record(folder, request.deployed, "")
            paths = await asyncio.to_thread(find_conflicts, folder, record, deployed, wanted)
        except (StackdError, OSError) as error:  # the task's start looks again
            log.info("failed to compare a volume with a commit: volume=%s error=%r", request.deployed.source, error)
            return FileConflictsReport()
        return FileConflictsReport(paths=tuple(map(as_text, paths)), copies=str(folder.with_name(COPIES)))

    async def _settle_owners(self, task: TaskProgress, volume: str, folder: Path, record: MergeRecord) -> None:
        """Give the task's user the new directories that it writes to. Root needs none, and leaves them to other services."""
        container = pin_image_digest(task.spec).container
        written = {mount.subpath for mount in container.mounts if mount.source == volume and not mount.read_only}
        if record.owned is None or not (unowned := sorted(written - set(record.owned))):
            return
        owner = await find_owner(self._images, container, task.assignment.node_id)
        if owner is None or not owner.uid:
            return
        for subpath in unowned:
            await in_thread(partial(settle_owner, folder, record, subpath, owner))

    async def _return_files(self, mount: Mount) -> None:
        try:
            async with self._opened(mount) as folder:
                record = await asyncio.to_thread(read_record, folder)
                users = list(self._users(mount.source))
                if record is not None and users and all(used.content != record.content for _, used in users):
                    runner, used = users[-1]
                    await self._merge(folder, record, runner.spec, used)
        except StackdError as error:
            log.warning("failed to restore the files of running tasks: volume=%s error=%s", mount.source, error.message)

    def _is_straggler(self, task: TaskProgress, mount: Mount, record: MergeRecord) -> bool:
        """Return True if a replica merely restarts, while other tasks have moved on to the volume's present files."""
        if not any(used.content == record.content for _, used in self._users(mount.source)):
            return False
        replica = (task.assignment.service_id, task.assignment.slot)
        own = (one for one in self._runners.values() if (one.assignment.service_id, one.assignment.slot) == replica)
        previous = _last_used((one for one in own if one.assignment.id != task.assignment.id), mount.source)
        return previous is not None and previous.content == mount.content

    def _users(self, volume: str) -> Iterator[tuple[TaskRunner, Mount]]:
        """Yield the tasks that run on a volume and are meant to go on."""
        for runner in self._runners.values():
            if runner.is_started and not runner.is_stopping and (mount := git_volumes(runner.spec).get(volume)):
                yield runner, mount

    @asynccontextmanager
    async def _opened(self, mount: Mount) -> AsyncIterator[Path]:
        async with self._locks[mount.source]:
            try:
                folder = await self._volumes.volume_folder(mount.source, make=True)
                assert folder is not None
                yield folder
            except OSError as error:
                message = f"cannot bring the files of {mount.seeded_from} into the volume {mount.source}: {error}"
                raise TaskFault("agent.files", message, retry=Retry.LATER if is_disk_full(error) else Retry.NEVER) from error

    async def _record(self, folder: Path, mount: Mount, user: str) -> MergeRecord:
        if (record := await asyncio.to_thread(read_record, folder)) is not None:
            return record
        last_used = await self._files_of(_last_used(self._runners.values(), mount.source) or mount)
        return await in_thread(partial(begin_record, folder, last_used, user))

    async def _files_of(self, mount: Mount) -> GitFiles:
        return GitFiles(mount.content, await self._files.unpacked(mount)) if mount.content else NO_FILES

    async def _merge(self, folder: Path, record: MergeRecord, spec: TaskSpec, mount: Mount) -> list[str]:
        """Merge the files of a mount, and return those that the program has changed too."""
        if record.content == mount.content and record.is_complete:
            return []
        wanted = await self._files_of(mount)
        mount_points = await self._mount_points_in(mount.source)
        paths = await in_thread(Merge(folder, record, wanted, partial(prefers_git, spec, mount.source), mount_points).run)
        if not paths:
            self._withdraw_conflicts(mount.source)
        return paths

    def _withdraw_conflicts(self, volume: str) -> None:
        for task in self._reporters.values():
            others = tuple(conflict for conflict in task.status.file_conflicts if conflict.volume != volume)
            task.amend(replace(task.status, file_conflicts=others))

    async def _mount_points_in(self, volume: str) -> set[str]:
        """Return the paths in a volume that prepared and running tasks mount, or mount something on."""
        paths: set[str] = set()
        for runner in [one for one in self._runners.values() if not is_terminal(one.status.state)]:
            container = runner.spec.container
            for mount in (one for one in container.mounts if one.seeded_from and one.source == volume):
                inner = inner_mounts(container, mount, await self._image_volumes(runner))
                paths.update(str(Path(mount.subpath, path)) for path in ("", *inner))
        return paths

    async def _image_volumes(self, task: TaskRunner | TaskProgress) -> tuple[str, ...]:
        settings = await self._images.find_settings(pin_image_digest(task.spec).container, task.assignment.node_id)
        return () if settings is None else settings.volumes

    async def _make_mount_points(self, task: TaskProgress) -> None:
        local = self._files.with_local_paths(task.spec).container
        for mount in local.mounts:
            if not mount.read_only or not (mount.content or mount.seeded_from):
                continue
            if not mount.seeded_from and not Path(mount.source).is_dir():
                continue
            inner = inner_mounts(local, mount, await self._image_volumes(task))
            if inner and mount.seeded_from:
                in_volume = {f"{mount.subpath}/{path}": what for path, what in inner.items()}
                async with self._opened(mount) as folder:
                    await asyncio.to_thread(make_mount_points, folder, in_volume)
            elif inner:
                await asyncio.to_thread(make_mount_points, Path(mount.source), inner)


def _last_used(runners: Iterable[TaskRunner], volume: str) -> Mount | None:
    """Return the mount of the task that runs on a volume, or else of the one that has ended there last."""
    users = (runner for runner in runners if volume in git_volumes(runner.spec) and _has_run(runner))
    last = max(users, key=lambda runner: (runner.is_started, runner.status.at), default=None)
    return None if last is None else git_volumes(last.spec)[volume]


def _has_run(runner: TaskRunner) -> bool:
    return runner.is_started or runner.status.exit_code is not None or runner.status.state is TaskState.FAILED
