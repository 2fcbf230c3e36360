"""API representations of scheduled backups, and the problems that `stackd status` lists for failed ones."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.views import BackupView, ProblemView, rfc3339
from stackd.engine.state.status import VolumeBackup
from stackd.engine.state.view import View
from stackd.manager.volumes.backup_policy import scheduled_backups
from stackd.manager.volumes.views import backup_view


def backup_views(view: View) -> tuple[BackupView, ...]:
    """Return the last backup of each volume that has a backup schedule."""
    return tuple(
        backup_view(one.copy, one.copy.backup or VolumeBackup(target=one.settings.to)) for one in scheduled_backups(view)
    )


def backup_problems(view: View) -> Iterator[ProblemView]:
    """Yield a problem for `stackd status` for each failed latest backup attempt, of the cluster state or of a volume that is in
    use.
    """
    cluster = view.cluster
    if cluster is not None and cluster.backup is not None and cluster.last_backup is not None and cluster.last_backup.error:
        yield ProblemView(
            level="act",
            kind="backup",
            subject="cluster",
            since=rfc3339(cluster.last_backup.failed_at),
            what="the cluster state could not be backed up",
            why=cluster.last_backup.error,
            next="the backup will be retried; run `stackd cluster backup FILE` to write one to a file now",
        )
    for copy in view.volumes.values():
        backup = copy.backup
        if backup is None or not backup.error or not copy.holders:
            continue
        last = f"; the last successful backup was at {rfc3339(backup.at)}" if backup.at else "; no backup has succeeded yet"
        yield ProblemView(
            level="act",
            kind="backup",
            subject=copy.name,
            since=rfc3339(backup.failed_at),
            what=f"the volume {copy.name} on {copy.hostname} could not be backed up",
            why=f"{backup.error}{last}",
            next=f"run `stackd volume backup {copy.name}` to retry",
        )
