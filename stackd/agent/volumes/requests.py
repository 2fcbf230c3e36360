"""Handles the manager's backup, restore and repository requests on the agent's stream.

When the session ends, its operations are cancelled and any paused tasks resume.
"""

from __future__ import annotations

import asyncio
import logging
import time
from pathlib import Path
from typing import TYPE_CHECKING, assert_never
from zoneinfo import ZoneInfo

from stackd.agent.volumes.backups import VolumeBackupRunner
from stackd.api.agent.messages import FromAgent, FromManager
from stackd.api.agent.volumes import (
    AddPointer,
    BackUp,
    BackupResult,
    BackUpTogether,
    ExpireSnapshots,
    ListSnapshots,
    OpenRepository,
    Restore,
    VolumeReport,
    VolumeRequest,
)
from stackd.api.rpc.stream import Stream
from stackd.backup.pointers import volume_of
from stackd.backup.snapshots import Snapshot, select_expired_snapshots
from stackd.base.errors import StackdError
from stackd.base.time import Duration, Instant
from stackd.util.imports import import_in_thread

if TYPE_CHECKING:
    from stackd.backup.restic import Restic

log = logging.getLogger(__name__)


class VolumeRequestHandler:
    """Runs the backup and restore requests that arrive on one connection to the manager, as asyncio tasks in `group`. `cache`
    is restic's cache directory.
    """

    def __init__(
        self, backups: VolumeBackupRunner, cache: Path, stream: Stream[FromManager, FromAgent], group: asyncio.TaskGroup
    ) -> None:
        self._backups = backups
        self._cache = cache
        self._stream = stream
        self._group = group
        self._open: dict[int, asyncio.Task[None]] = {}
        self._move_confirmed: dict[int, asyncio.Event] = {}
        """One event per volume move, set once the manager has reassigned the volume's tasks."""

    def handle(self, request: VolumeRequest) -> None:
        """Start the requested volume operation. A request without `work` instead confirms a volume move or cancels the
        operation.
        """
        number = request.number
        if request.work is None:
            if confirmed := self._move_confirmed.get(number):
                confirmed.set()
            elif task := self._open.get(number):
                task.cancel()
            return
        task = self._open[number] = self._group.create_task(self._serve(request), name="volume request")
        task.add_done_callback(lambda _: self._open.pop(number, None))

    async def _serve(self, request: VolumeRequest) -> None:
        try:
            report = await self._work(request)
        except StackdError as error:
            report = VolumeReport(
                number=request.number, is_over=True, code=error.code, error=error.message, hint=error.hint or ""
            )
        except Exception as error:
            if not isinstance(error, OSError):
                log.exception("volume request failed unexpectedly: work=%s", request.work)
            text = f"{type(error).__name__}: {error}"
            report = VolumeReport(number=request.number, is_over=True, code="backup.failed", error=text)
        await self._stream.send(report)

    async def _work(self, request: VolumeRequest) -> VolumeReport:
        """Run the requested volume operation, such as a backup or restore, and return its final report for the manager."""

        def report_progress(step: str, *, stops: bool = False) -> None:
            progress = VolumeReport(number=number, step=step, stops=stops)
            self._group.create_task(self._stream.send(progress), name="volume progress report")

        await import_in_thread("stackd.backup.restic")
        from stackd.backup.restic import Restic

        number, work = request.number, request.work
        assert request.repository is not None
        with Restic(request.repository, self._cache) as restic:
            match work:
                case BackUp(leaves=True):
                    async with self._backups.back_up_for_move(restic, work, report_progress) as made:
                        confirmed = self._move_confirmed[number] = asyncio.Event()
                        try:
                            await self._stream.send(VolumeReport(number=number, made=made))
                            await confirmed.wait()
                        finally:
                            del self._move_confirmed[number]
                    return VolumeReport(number=number, is_over=True, made=made)
                case BackUp():
                    return VolumeReport(
                        number=number, is_over=True, made=await self._backups.back_up(restic, work, report_progress)
                    )
                case BackUpTogether():
                    results = await self._backups.back_up_together(restic, work.orders, report_progress)
                    return VolumeReport(number=number, is_over=True, made_together=results)
                case Restore():
                    size, kept = await self._backups.restore(restic, work, report_progress)
                    made = BackupResult(snapshot=work.snapshot, size_bytes=size, added_bytes=0, held_ns=Duration(0))
                    return VolumeReport(number=number, is_over=True, made=made, kept=kept)
                case ListSnapshots():
                    return VolumeReport(number=number, is_over=True, snapshots=await _list_snapshots(restic, work))
                case ExpireSnapshots():
                    await _apply_retention(restic, work)
                case AddPointer():
                    await restic.add_pointer(work.label, work.tags)
                case OpenRepository():
                    await restic.open()
                    repository = request.repository
                    shares_disk = repository.is_directory and await self._backups.shares_disk(repository.location)
                    return VolumeReport(number=number, is_over=True, shares_disk=shares_disk)
                case None:
                    raise AssertionError
                case unknown:
                    assert_never(unknown)
        return VolumeReport(number=number, is_over=True)


async def _list_snapshots(restic: Restic, work: ListSnapshots) -> tuple[Snapshot, ...]:
    if not work.widely:
        return await restic.snapshots(work.label)
    volume = work.label.partition("@")[0]
    return tuple(one for one in await restic.snapshots("") if volume_of(one) and volume in ("", volume_of(one)))


async def _apply_retention(restic: Restic, work: ExpireSnapshots) -> None:
    try:
        zone = ZoneInfo(work.time_zone)
    except ValueError, OSError, KeyError:
        zone = ZoneInfo("UTC")  # this host doesn't know the time zone
    found = await restic.snapshots(work.label)
    ids = select_expired_snapshots(found, work.keep, Instant(time.time_ns()), zone, work.exempt, work.only)
    if ids:
        await restic.expire(work.label, ids)
    if work.prune:
        await restic.prune()
