"""Takes the snapshots that updates wait for (`backup.before_update`)."""

from __future__ import annotations

import asyncio
from functools import partial

from msgspec.structs import replace

from stackd.backup.snapshots import BEFORE_UPDATE_TAG
from stackd.base.errors import StackdError
from stackd.base.time import MINUTE
from stackd.engine.admit.inputs import ReportCheckpoint
from stackd.engine.slots.volumes.data_waits import running_migration
from stackd.engine.state.model import Stack
from stackd.engine.state.model.data_operations import Checkpoint, RollbackPhase, SavedVolume
from stackd.engine.state.status import Volume, VolumeBackup
from stackd.engine.state.values import SYSTEM, BackupTarget
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import identity_of
from stackd.engine.state.volumes.persistent_volumes import is_folder
from stackd.engine.state.volumes.stack_data import active_rehearsal, active_rollback, copies_in_use, stack_data, volumes_of
from stackd.manager.core.controller import Controller
from stackd.manager.core.writer import Writer
from stackd.manager.volumes.backup_groups import backup_groups
from stackd.manager.volumes.backups import VolumeBackups, is_transient
from stackd.manager.volumes.surveys import TargetSurveyor

POLL_SECONDS = 2.0
RETRY_SECONDS = 30.0

PATIENCE = MINUTE
"""Time for which a node may be reconnecting, or a volume busy, before the deployment counts as failed."""


def checkpoint_snapshots(view: View, target: str) -> tuple[str, ...]:
    """Return the IDs of the snapshots in a target that a rollback may need."""
    saved = (one for stack in view.stacks.values() for checkpoint in stack.data.checkpoints for one in checkpoint.saved)
    return tuple(one.snapshot for one in saved if one.target == target)


def needed_snapshots(view: View, target: str) -> tuple[str, ...]:
    """Return the IDs of the checkpoints' snapshots, and of those that a rehearsal is restoring."""
    rehearsal = active_rehearsal(view)
    return (*checkpoint_snapshots(view, target), *(one.snapshot for one in (rehearsal.volumes if rehearsal else ())))


class CheckpointTaker:
    """Backs up the volumes of each pending checkpoint, and keeps trying for as long as an update waits for it."""

    def __init__(self, writer: Writer, backups: VolumeBackups) -> None:
        self._writer = writer
        self._backups = backups
        self._surveyor = TargetSurveyor(writer, backups)
        self.controller = Controller("checkpoints", self._reconcile, (Stack,), RETRY_SECONDS)

    async def _reconcile(self) -> None:
        pending = ((row.name, row.data.pending) for row in self._writer.view.stacks.values())
        self.controller.keep_jobs({f"{name} {one.revision}": partial(self._take, name) for name, one in pending if one})

    async def _take(self, stack: str) -> None:
        failing_since = None
        while (pending := stack_data(self._writer.view, stack).pending) is not None:
            if _is_changing(self._writer.view, pending):
                await asyncio.sleep(POLL_SECONDS)
                continue
            report = ReportCheckpoint(stack=stack, at=pending.at, volumes=pending.volumes)
            try:
                saved = await self._save_all(stack, _copies_to_save(self._writer.view, stack, pending))
            except StackdError as error:
                failing_since = failing_since or self._writer.now
                if is_transient(error) and self._writer.now < failing_since + PATIENCE:
                    await asyncio.sleep(POLL_SECONDS)
                else:
                    await self._writer.execute(replace(report, error=error.message))
                    await asyncio.sleep(RETRY_SECONDS)
            else:
                await self._writer.execute(replace(report, saved=tuple(saved)))

    async def _save_all(self, stack: str, copies: list[Volume]) -> list[SavedVolume]:
        terms = {copy: self._terms_of(stack, copy) for copy in copies}
        saved: dict[Volume, SavedVolume] = {}
        for group in backup_groups(terms):
            target, stops = terms[group[0]]
            saved.update(zip(group, await self._save(stack, group, target, stops=stops), strict=True))
        return [saved[copy] for copy in copies]

    def _terms_of(self, stack: str, copy: Volume) -> tuple[BackupTarget, bool]:
        """Return a copy's target, and whether its tasks are stopped instead of paused."""
        view = self._writer.view
        users = (row.submitted for row in view.services_of_stack(stack) if copy.name in volumes_of(view, row))
        settings = next(filter(None, (row.settings.backup for row in users)), None)
        return self._backups.target(settings.to if settings else "", copy.backup), bool(settings and settings.stops)

    async def _save(self, stack: str, copies: list[Volume], target: BackupTarget, *, stops: bool) -> list[SavedVolume]:
        """Back up copies while their tasks are held, even if the schedule uses a dump: a snapshot must start as it is."""
        self._backups.operations(copies[0].node_id)  # a node that is reconnecting is no failed backup
        for copy in copies:
            await self._surveyor.before_backup(copy, target)
        steps = self._backups.back_up(copies, target, SYSTEM, stops=stops, occasion=BEFORE_UPDATE_TAG, stack=stack)
        backups = [step async for step in steps if isinstance(step, VolumeBackup)]
        return [
            SavedVolume(
                name=copy.name, lineage=identity_of(copy).lineage, target=target.name, snapshot=made.snapshot, at=made.at
            )
            for copy, made in zip(copies, backups, strict=True)
        ]


def _copies_to_save(view: View, stack: str, pending: Checkpoint) -> list[Volume]:
    """Return a checkpoint's copies, without the folders that other stacks have at the same path on other nodes."""
    own = {one.name for one in view.services_of_stack(stack)}
    copies = copies_in_use(view, pending.volumes)
    return [copy for copy in copies if not is_folder(copy.name) or any(one.service in own for one in copy.holders)]


def _is_changing(view: View, pending: Checkpoint) -> bool:
    """Return True while a snapshot would hold half a migration, or data that is about to be replaced."""
    rollback = active_rollback(view)
    replaced = rollback.volumes if rollback is not None and rollback.phase is RollbackPhase.EXCHANGING else ()
    return any(one.saved.name in pending.volumes for one in replaced) or running_migration(view, pending.volumes) is not None
