"""Backs up and restores the volumes of a node.

A backup has two passes. The first reads the volume while it is in use, which may take hours. The second reads the changes while
its tasks are paused or stopped, and is skipped if the first found no change since the last backup. Volumes that are backed up
together share that pause. A restore writes to a new directory and swaps it in atomically, so the volume is never half restored
and its old content is kept.
"""

from __future__ import annotations

import asyncio
import logging
import os
import shutil
import stat
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing, contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, Protocol

from msgspec.structs import replace

from stackd.agent.executor.exec import STDERR, STDOUT, ExecCommand
from stackd.agent.executor.monitor.kernel import rename_exchange
from stackd.agent.mirrors.volumes import NodeVolumes
from stackd.agent.tasks.runner import TaskRunner
from stackd.agent.tasks.task_set import TaskSet
from stackd.agent.volumes.command_output import OutputTail, output_mask
from stackd.agent.volumes.host_folders import RESTORE_LEFTOVERS, HostFolder, refusal
from stackd.agent.volumes.paused_tasks import PausedTasks
from stackd.api.agent.volumes import BackUp, BackupResult, Restore
from stackd.backup.snapshots import CONSISTENT_TAG, NODE_TAG_PREFIX
from stackd.base.errors import Retry, StackdError
from stackd.base.time import SECOND, Duration
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.volumes.persistent_volumes import is_folder

if TYPE_CHECKING:
    from stackd.backup.restic import Restic, SnapshotResult

log = logging.getLogger(__name__)

FINAL_PASS_TIMEOUT_SECONDS = 60.0
"""Time limit for a backup's final pass, while the volume's tasks are paused or stopped. After it, they resume and the backup
fails.
"""

PRE_BACKUP_TIMEOUT_SECONDS = 3600.0
"""Time limit for the user's pre-backup command, which runs in a task before its volume is backed up."""

_STAGING = ".restoring"
"""Directory next to a volume's data that receives a snapshot. It exists only while a restore is incomplete."""


class ReportProgress(Protocol):
    """A callback that reports the progress of a backup or restore. `stops` asks the manager to stop the volume's tasks."""

    def __call__(self, step: str, *, stops: bool = False) -> None: ...


class Restored(NamedTuple):
    """The size of a restored snapshot. With `kept`, it replaced existing content, which is now in the volume `into`."""

    size_bytes: int
    kept: bool


class _Download(NamedTuple):
    """A snapshot that was restored ahead for the requests with this token."""

    token: str
    size_bytes: int
    is_exchanged: bool = False


class VolumeBackupRunner:
    """Runs backups and restores. Each volume has at most one operation at a time, even across manager sessions."""

    def __init__(
        self,
        volumes: NodeVolumes,
        tasks: TaskSet,
        paused_tasks: PausedTasks,
        hostname: Callable[[], str],
        data_dir: Path | None = None,
    ) -> None:
        self._data_dir = data_dir
        self._volumes = volumes
        self._locks = tasks.volume_locks
        self._inventory = tasks.inventory
        self._paused_tasks = paused_tasks
        self._hostname = hostname
        self._busy: set[str] = set()
        self._downloads: dict[str, _Download] = {}

    async def shares_disk(self, folder: str) -> bool:
        """Return True if a folder is known to be on the file system that has this node's volumes."""
        volumes = self._volumes.directory
        if not volumes:
            return False
        return await asyncio.to_thread(lambda: _device_of(Path(folder)) == _device_of(Path(volumes)))

    async def back_up(self, restic: Restic, order: BackUp, report: ReportProgress) -> BackupResult:
        """Back up a volume or a host folder. Raises StackdError, also if the pre-backup command fails."""
        (made,) = await self.back_up_together(restic, [order], report)
        return made

    async def back_up_together(
        self, restic: Restic, orders: Sequence[BackUp], report: ReportProgress
    ) -> tuple[BackupResult, ...]:
        """Back up volumes and host folders in one pause, or after one pre-backup command. Raises StackdError."""
        names = [order.volume for order in orders]
        on_progress = _progress_callback(report, "reading the volume")
        async with self._volumes.transferring(names), AsyncExitStack() as opened:
            folders = {order.volume: await opened.enter_async_context(self._opened(order)) for order in orders}

            async def read(order: BackUp, parent: str, *tags: str, is_held: bool = False) -> SnapshotResult:
                all_tags = (f"{NODE_TAG_PREFIX}{self._hostname()}", *order.tags, *tags)
                exclude = RESTORE_LEFTOVERS if is_folder(order.volume) else ""
                copy = partial(restic.back_up, folders[order.volume], order.label, all_tags, parent, exclude=exclude)
                return await copy() if is_held else await copy(low_priority=True, on_progress=on_progress)

            if orders[0].before:
                report("running the pre-backup command")
                errors = await self._run_pre_backup_command(orders)
                await self._inventory.check(names)  # a disk may have gone meanwhile
                dumps = [await read(order, order.parent, CONSISTENT_TAG) for order in orders]
                return tuple(replace(_result(made, 0, 0.0), before_errors=errors) for made in dumps)
            firsts = [(order, await read(order, order.parent)) for order in orders]
            if not any(first.changed for _, first in firsts):
                return tuple(_result(first, 0, 0.0) for _, first in firsts)
            await self._inventory.check(names)  # a disk may have gone meanwhile
            begun = time.monotonic()
            async with self._quiesced(orders, report), _final_pass(restic):
                seconds = [await read(order, first.snapshot, CONSISTENT_TAG, is_held=True) for order, first in firsts]
            held = time.monotonic() - begun
            for order, first in firsts:
                try:
                    await restic.forget(first.snapshot)
                except StackdError as error:  # the incomplete snapshot is ignored, and pruned later
                    log.info("failed to remove a preliminary snapshot: volume=%s error=%s", order.volume, error.message)
            return tuple(_result(second, first.added_bytes, held) for (_, first), second in zip(firsts, seconds, strict=True))

    @asynccontextmanager
    async def back_up_for_move(self, restic: Restic, order: BackUp, report: ReportProgress) -> AsyncIterator[BackupResult]:
        """Back up a volume so that another node can restore it, waiting for its tasks to stop before the final pass, and yield
        the result.

        No local task uses the volume inside the block, or after the block is interrupted (see `VolumeLocks.lock_for_move`).
        """
        with self._exclusive(order.volume):
            folder, tags = await self._folder(order.volume), (f"{NODE_TAG_PREFIX}{self._hostname()}", *order.tags)
            on_progress = _progress_callback(report, "reading the volume")
            first = await restic.back_up(folder, order.label, tags, order.parent, low_priority=True, on_progress=on_progress)
            begun = time.monotonic()
            async with self._locks.lock_volume(order.volume):
                report("waiting for the volume's tasks to stop", stops=True)
                await self._locks.wait_unused(order.volume)
                with restic.urgently():
                    second = await restic.back_up(folder, order.label, (*tags, CONSISTENT_TAG), first.snapshot)
                async with self._locks.lock_for_move(order.volume):  # without the result, no manager can have moved it
                    yield _result(second, first.added_bytes, time.monotonic() - begun)

    @asynccontextmanager
    async def _opened(self, order: BackUp) -> AsyncIterator[Path]:
        with self._exclusive(order.volume):
            if not is_folder(order.volume):
                yield await self._folder(order.volume)
                return
            await self._inventory.check([order.volume])
            with closing(await asyncio.to_thread(HostFolder, order.volume, order.access, self._data_dir)) as folder:
                yield folder.path

    async def _folder(self, volume: str) -> Path:
        """Return the directory to back up. Raises StackdError if it doesn't hold the data that the cluster has recorded."""
        await self._inventory.check([volume])
        folder = await self._volumes.volume_folder(volume)
        if folder is None:
            raise StackdError("backup.volume.missing", f"this node has no volume {volume}")
        return folder

    @asynccontextmanager
    async def _quiesced(self, orders: Sequence[BackUp], report: ReportProgress) -> AsyncIterator[None]:
        """Pause or stop the tasks that use the volumes, so that nothing writes to them inside the block."""
        async with AsyncExitStack() as locks:
            for order in orders:
                await locks.enter_async_context(self._locks.lock_volume(order.volume, order.held_stacks))
            if orders[0].stops:
                report("waiting for the volume's tasks to stop", stops=True)
                for order in orders:
                    await self._locks.wait_unused(order.volume, order.held_stacks)
                yield
                return
            users = {
                one.assignment.id: one for order in orders for one in self._locks.users_of(order.volume, order.held_stacks)
            }
            if any(runner.status.state is TaskState.STARTING for runner in users.values()):
                reason = "a task that uses the volume is still starting"
                raise StackdError("backup.volume.busy", reason, retry=Retry.LATER)
            report("reading recent changes while the volume's tasks are paused")
            async with self._paused_tasks.paused([runner for runner in users.values() if _runs(runner)]):
                yield

    def _task_for_command(self, orders: Sequence[BackUp]) -> TaskRunner | None:
        """Return the running task that mounts most of the volumes. Jobs come last."""
        users: list[TaskRunner] = []
        for order in orders:
            running = filter(_runs, self._locks.users_of(order.volume, order.held_stacks))
            access = order.access  # other stacks may mount a host folder too
            users += (runner for runner in running if access is None or runner.assignment.service_id == access.service)
        return min(users, key=lambda one: (one.assignment.desired is TaskState.COMPLETE, -users.count(one)), default=None)

    async def _run_pre_backup_command(self, orders: Sequence[BackUp]) -> str:
        """Run the command and return its error output, which is the only sign of a failure inside a pipe."""
        command = orders[0].before
        runner = self._task_for_command(orders)
        if runner is None:
            hint = "start the service, or remove the pre-backup command"
            raise StackdError(
                "backup.before.nowhere",
                "cannot run the pre-backup command: no task that uses the volume is running on this node",
                hint=hint,
            )
        mask = output_mask(command, runner.spec.container.env, runner.secret_values())
        output = {STDOUT: OutputTail(), STDERR: OutputTail()}
        running = await runner.controller.run(ExecCommand(argv=("sh", "-c", command)))
        try:
            async with asyncio.timeout(PRE_BACKUP_TIMEOUT_SECONDS):
                async for stream, data in running.output():
                    output[stream].add(data)
                code = await running.ended()
        except TimeoutError:
            reason = f"the pre-backup command timed out after {PRE_BACKUP_TIMEOUT_SECONDS:.0f} s"
            if errors := output[STDERR].excerpt(mask):
                reason += f": {errors}"
            raise StackdError("backup.before.failed", reason) from None
        finally:
            await running.close()
        errors = output[STDERR].excerpt(mask)
        if code:
            text = errors or output[STDOUT].excerpt(mask)
            raise StackdError("backup.before.failed", f"the pre-backup command exited with code {code}: {text}")
        return errors

    async def restore(self, restic: Restic, order: Restore, report: ReportProgress) -> Restored:
        """Restore a snapshot into a new volume, and exchange that with `order.over`, if any."""
        async with self._volumes.transferring([order.over or order.into]):
            return await self._restore(restic, order, report)

    async def _restore(self, restic: Restic, order: Restore, report: ReportProgress) -> Restored:
        if self._volumes.is_mirrored(order.over):
            await self._volumes.volume_folder(order.over)  # fails before the download if the mirror doesn't serve here
        with self._exclusive(order.into), self._exclusive(order.over) if order.over else nullcontext():
            if (download := self._downloads.get(order.into)) is not None and download.token == order.token:
                return Restored(download.size_bytes, await self._use_download(download, order, report))
            if is_folder(order.over):
                return await self._restore_folder(restic, order, report)
            await self._check_target(order.into)
            holds_data = False

            def keep() -> None:
                nonlocal holds_data
                holds_data = True

            try:
                folder = await self._volumes.volume_folder(order.into, make=True)
                assert folder is not None
                folder.with_name(_STAGING).mkdir(exist_ok=True)
                if order.mark is not None:
                    await self._volumes.mark_volume(order.into, order.mark)
                report("restoring the snapshot")
                size = await _restore_into(restic, order.snapshot, folder)
                if order.over:
                    await self._exchange(order.over, folder, report, keep)
                else:
                    keep()
                    self._downloads.update({order.into: _Download(order.token, size)} if order.token else {})
            finally:
                if not holds_data:
                    await self._volumes.remove_volume(order.into)
            return Restored(size, holds_data and bool(order.over))

    async def _restore_folder(self, restic: Restic, order: Restore, report: ReportProgress) -> Restored:
        """Replace a host folder's content. Its users stop before the download, because they might reach the new files."""
        opened = await asyncio.to_thread(HostFolder, order.over, order.access, self._data_dir, make=True)
        with closing(opened) as folder:
            folder.check_replaceable(order.into)
            if order.only_if_empty and folder.has_content():
                raise refusal(order.over, "it already has files, which only an admin may replace")
            async with self._unused(order.over, report):
                report("restoring the snapshot")
                restored = await _replace_folder(restic, order, folder)
        if order.token:
            self._downloads[order.into] = _Download(order.token, restored.size_bytes, is_exchanged=True)
        return restored

    @asynccontextmanager
    async def _unused(self, volume: str, report: ReportProgress) -> AsyncIterator[None]:
        async with self._locks.lock_volume(volume):
            if self._locks.users_of(volume):
                report("waiting for the volume's tasks to stop", stops=True)
                await self._locks.wait_unused(volume)
            yield

    async def _use_download(self, download: _Download, order: Restore, report: ReportProgress) -> bool:
        if order.over and not download.is_exchanged:
            del self._downloads[order.into]  # after an interruption, its content is unknown
            folder = await self._folder(order.into)
            await self._exchange(order.over, folder, report, lambda: None)
            self._downloads[order.into] = download._replace(is_exchanged=True)
        return bool(order.over)

    async def remove_volume(self, name: str) -> None:
        """Delete a volume. Raises StackdError if it is being backed up or restored."""
        with self._exclusive(name):
            self._downloads.pop(name, None)
            await self._volumes.remove_volume(name)

    async def _check_target(self, volume: str) -> None:
        """Raise StackdError if the volume to restore into already exists, unless it is the empty, unused remainder of an
        interrupted restore.
        """
        folder = await self._volumes.volume_folder(volume)
        if folder is None:
            return
        is_remainder = not self._volumes.is_mirrored(volume) and folder.with_name(_STAGING).exists()
        if not is_remainder or any(folder.iterdir()) or self._locks.users_of(volume):
            hint = (
                "choose another name; or, to delete that volume's data, stop the services that use it, "
                f"run `stackd volume abandon {volume}` and `stackd volume rm {volume}`, and restore again"
            )
            raise StackdError("backup.volume.exists", f"volume {volume} already exists on this node", hint=hint)

    async def _exchange(self, volume: str, fresh: Path, report: ReportProgress, keep: Callable[[], None]) -> None:
        """Swap the directory `fresh`, which holds a restored backup, with the volume's content, once the tasks that use the
        volume have stopped.

        Calls `keep` as soon as `fresh` holds the volume's previous data, so that no later failure deletes it.
        """
        if self._volumes.is_mirrored(volume):
            report("copying the restored data into the mirror")
            async with self._volumes.staged(volume, fresh) as staged, self._unused(volume, report):
                report("copying the previous data out of the mirror")
                await self._volumes.exchange(volume, staged, fresh, keep)
            return
        async with self._unused(volume, report):
            present = await self._volumes.volume_folder(volume, make=True)
            assert present is not None
            _exchange(present, fresh, keep if any(present.iterdir()) else lambda: None)

    @contextmanager
    def _exclusive(self, volume: str) -> Iterator[None]:
        if volume in self._busy:
            raise StackdError(
                "backup.volume.busy", f"a backup or restore of {volume} is already in progress", retry=Retry.LATER
            )
        self._busy.add(volume)
        try:
            yield
        finally:
            self._busy.discard(volume)


@asynccontextmanager
async def _final_pass(restic: Restic) -> AsyncIterator[None]:
    """Hurry restic inside the block, and raise StackdError if that holds tasks for too long."""
    try:
        async with asyncio.timeout(FINAL_PASS_TIMEOUT_SECONDS):
            with restic.urgently():
                yield
    except TimeoutError:
        reason = (
            f"copying the volume's last changes took longer than {FINAL_PASS_TIMEOUT_SECONDS:.0f} s, "
            "which is the longest that a backup may pause or stop tasks"
        )
        raise StackdError("backup.held_too_long", reason, retry=Retry.LATER) from None


def _runs(runner: TaskRunner) -> bool:
    return runner.status.state is TaskState.RUNNING


def _progress_callback(report: ReportProgress, step: str) -> Callable[[float], None]:
    return lambda share: report(f"{step}: {share:.0%}")


def _result(made: SnapshotResult, added_before: int, held_seconds: float) -> BackupResult:
    return BackupResult(
        snapshot=made.snapshot,
        size_bytes=made.size_bytes,
        added_bytes=made.added_bytes + added_before,
        held_ns=Duration(round(held_seconds * SECOND)),
    )


async def _replace_folder(restic: Restic, order: Restore, folder: HostFolder) -> Restored:
    workspace = folder.new_workspace(order.into)
    fresh = workspace / "restored"
    try:
        fresh.mkdir()
        fresh.with_name(_STAGING).mkdir()
        size = await _restore_into(restic, order.snapshot, fresh)
    except BaseException:
        await asyncio.to_thread(shutil.rmtree, workspace, ignore_errors=True)
        raise
    is_kept = folder.has_content() if folder.is_mount_point else folder.path.is_dir() and any(folder.path.iterdir())
    if folder.is_mount_point:
        folder.swap_entries(fresh, order.into)
    elif is_kept:
        _exchange(folder.path, fresh, lambda: None)
        fresh.rename(folder.beside(order.into))
    else:
        fresh.rename(folder.path)
    if not any(workspace.iterdir()):
        workspace.rmdir()
    return Restored(size, is_kept)


async def _restore_into(restic: Restic, snapshot: str, folder: Path) -> int:
    """Replace an empty directory with a snapshot's content, including the top directory's owner and mode. Return its size."""
    staging = folder.with_name(_STAGING)
    for stale in list(staging.iterdir()):
        await asyncio.to_thread(shutil.rmtree, stale, ignore_errors=True)
    await restic.restore(snapshot, staging)
    found = list(staging.iterdir())
    if len(found) != 1 or found[0].is_symlink() or not found[0].is_dir():
        raise StackdError("backup.snapshot.foreign", "the snapshot is not a volume backup")
    folder.rmdir()
    found[0].rename(folder)
    staging.rmdir()
    return await asyncio.to_thread(_size_of_files, folder)


def _size_of_files(folder: Path) -> int:
    """Add up the regular files in a tree, as restic does for a backup. It lists no sizes of snapshots before 0.17."""
    total = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with suppress(OSError):  # a figure for display must not fail a restore
                info = Path(parent, name).lstat()
                total += info.st_size if stat.S_ISREG(info.st_mode) else 0
    return total


def _exchange(present: Path, fresh: Path, on_moved: Callable[[], None]) -> None:
    """Swap two directories atomically if the file system supports it, else with three renames.

    The content of `present` is always at one of the two paths. `on_moved` is called once it is at `fresh`.
    """
    try:
        rename_exchange(str(present), str(fresh))
    except OSError:
        aside = fresh.with_name(".exchanging")
        os.rename(fresh, aside)
        os.rename(present, fresh)
        on_moved()
        os.rename(aside, present)
    else:
        on_moved()


def _device_of(path: Path) -> int:
    """Return the file system that has a path, or would have it."""
    return next(place for place in (path, *path.parents) if place.exists()).stat().st_dev
