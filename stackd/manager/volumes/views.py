"""API representations of volumes: their nodes, the services that use them and their last backup."""

from __future__ import annotations

from stackd.api.views import BackupView, VolumeView, rfc3339
from stackd.base.time import SECOND
from stackd.engine.state.status import Volume, VolumeBackup
from stackd.engine.state.view import View


def volume_view(view: View, copy: Volume) -> VolumeView:
    status = view.node_statuses.get(copy.node_id)
    return VolumeView(
        name=copy.name,
        node=copy.hostname or copy.node_id,
        node_id=copy.node_id,
        node_state=status.state if status is not None else "removed",
        state="removing" if copy.removing else "current" if copy.holders else "stale",
        used_by=tuple(f"{one.service}.{one.slot}" if one.slot else one.service for one in copy.holders),
        since=rfc3339(copy.since),
        backup=backup_view(copy, copy.backup) if copy.backup is not None else None,
    )


def backup_view(copy: Volume | None, backup: VolumeBackup) -> BackupView:
    """Return the API representation of a volume's last backup. `copy` is the volume, or None for a backup of the cluster
    state.
    """
    return BackupView(
        volume=copy.name if copy is not None else "",
        node=(copy.hostname or copy.node_id) if copy is not None else "",
        target=backup.target,
        at=rfc3339(backup.at),
        snapshot=backup.snapshot,
        size_bytes=backup.size_bytes,
        added_bytes=backup.added_bytes,
        held_seconds=round(backup.held_ns / SECOND, 2),
        failed_at=rfc3339(backup.failed_at),
        error=backup.error,
    )
