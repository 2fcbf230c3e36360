"""Scheduled backups of the cluster state to one of the restic repositories that are configured for volume backups.

Each backup contains the key that encrypts the cluster's secrets, so unless autolock is on, access to the repository gives
access to that key.
"""

from __future__ import annotations

import logging
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from stackd.backup.snapshots import CONSISTENT_TAG, Snapshot, select_expired_snapshots
from stackd.base.errors import StackdError
from stackd.base.ids import NodeId
from stackd.base.time import Clock
from stackd.engine.admit.inputs import (
    ReportBackup,
    ReportFork,
)
from stackd.engine.state.status import VolumeBackup
from stackd.engine.state.values import SYSTEM
from stackd.engine.state.values.data_identity import Upkeep
from stackd.manager.cluster.state_backup import StateBackupReader
from stackd.manager.core.controller import Controller
from stackd.manager.core.writer import Writer
from stackd.manager.volumes.backup_policy import is_prune_due, next_due, scheduled_backups
from stackd.manager.volumes.backups import VolumeBackups
from stackd.manager.volumes.histories import state_history
from stackd.spec.stack import BackupSettings, Keep
from stackd.util.imports import import_in_thread

if TYPE_CHECKING:
    from stackd.backup.restic import SnapshotResult

log = logging.getLogger(__name__)

POLL_INTERVAL_SECONDS = 20.0

LABEL = "@cluster"
"""Snapshot label of cluster backups. It is not a valid volume name, so it cannot collide with one."""

FOLDER, FILE = "cluster", "state.backup"

CLUSTER_KEEP = Keep(daily=7, weekly=4)


class ClusterBackupScheduler:
    """Backs up the cluster state on a schedule. `states` produces the backup data, and `targets` provides the restic repository
    to write it to.
    """

    def __init__(self, writer: Writer, states: StateBackupReader, targets: VolumeBackups, clock: Clock) -> None:
        self._writer = writer
        self._states = states
        self._targets = targets
        self._clock = clock
        self.controller = Controller(
            "cluster-backups", self._reconcile, (), POLL_INTERVAL_SECONDS, delay_seconds=POLL_INTERVAL_SECONDS
        )

    async def _reconcile(self) -> None:
        cluster = self._writer.view.cluster
        if cluster is None or cluster.backup is None:
            return
        try:
            due = next_due(cluster.backup, cluster.created_at, cluster.last_backup)
            if due is not None and due <= self._clock.now():
                await self._record_result(cluster.backup, await self._back_up(cluster.backup))
        except (StackdError, OSError) as error:
            text = error.message if isinstance(error, StackdError) else str(error)
            log.warning("failed to back up the cluster state: error=%s", text)
            await self._record_result(cluster.backup, None, text)

    async def _back_up(self, settings: BackupSettings) -> SnapshotResult:
        await import_in_thread("stackd.backup.restic")
        from stackd.backup.restic import Restic

        target = self._targets.target(settings.to)
        repository = self._targets.unseal(target)
        with tempfile.TemporaryDirectory(prefix="stackd-backup-") as directory, Restic(repository, None) as restic:
            folder = Path(directory) / FOLDER
            folder.mkdir()
            with (folder / FILE).open("wb") as file:
                async for part in self._states.read():
                    file.write(part)
            await self._leave_forked_history(await restic.snapshots(LABEL))
            history = state_history(self._writer.view)
            result = await restic.back_up(folder, LABEL, (CONSISTENT_TAG, *history.tags))
            async with self._targets.upkeep(target.name, Upkeep.EXPIRE):
                own = history.select(await restic.snapshots(LABEL))
                if ids := select_expired_snapshots(own, settings.keep, self._clock.now()):
                    await restic.expire(LABEL, ids)
            if self._must_prune(target.name):
                async with self._targets.upkeep(target.name, Upkeep.PRUNE):
                    await restic.prune()
            return result

    def _must_prune(self, target: str) -> bool:
        """Return True if a target is due for pruning, and no backup of a volume will do that."""
        view = self._writer.view
        last = view.cluster.last_backup if view.cluster is not None else None
        has_volumes = any(one.copy.backup and one.copy.backup.target == target for one in scheduled_backups(view))
        return last is not None and not has_volumes and is_prune_due(view, target, last.at, self._clock.now())

    async def _leave_forked_history(self, snapshots: tuple[Snapshot, ...]) -> None:
        """Begin a new history if the present one has a later backup than the recorded one: a clone may have made it."""
        view = self._writer.view
        newest = max(state_history(view).select(snapshots), key=lambda one: one.at, default=None)
        last = view.cluster.last_backup if view.cluster is not None else None
        if newest is not None and (last is None or newest.id != last.snapshot):
            await self._writer.execute(ReportFork(name="", node_id=NodeId("")))

    async def _record_result(self, settings: BackupSettings, result: SnapshotResult | None, error: str = "") -> None:
        backup = VolumeBackup(target=settings.to, error=error)
        if result is not None:
            backup = VolumeBackup(
                target=settings.to, snapshot=result.snapshot, size_bytes=result.size_bytes, added_bytes=result.added_bytes
            )
        await self._writer.submit(ReportBackup(name="", node=NodeId(""), backup=backup, principal=SYSTEM))
