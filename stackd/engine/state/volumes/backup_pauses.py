"""Pauses of a volume's scheduled backups after its data was replaced by a restore, or abandoned with `stackd volume abandon`.

Without the pause, the next backup's `before` command, such as `pg_dump`, would overwrite a restored dump that nobody has loaded
yet. Or an empty volume would become the day's snapshot. Backups also pause if a volume's first backup would hide the backup of
another cluster (`FOREIGN`).

A pause belongs to the volume's name and is stored with the cluster, because it must outlive each copy. A user ends the pause
with `stackd backup resume`. A failed restore ends its own pause only if its error shows that no partly restored data remains.
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.state.draft import Draft
from stackd.engine.state.status import Volume
from stackd.engine.state.values import BackupPause, PauseReason
from stackd.engine.state.view import View


def backup_pause(view: View, volume: str) -> BackupPause | None:
    """Return the pause of a volume's scheduled backups, or None."""
    if view.cluster is None:
        return None
    return next((pause for pause in view.cluster.paused_backups if pause.volume == volume), None)


def pause_backups(draft: Draft, volume: str, reason: PauseReason) -> None:
    """Pause a volume's scheduled backups. An existing pause is kept, unless its reason is out of date."""
    existing = backup_pause(draft, volume)
    if existing is None or _supersedes(reason, existing.reason):
        _replace_pause(draft, volume, (BackupPause(volume=volume, reason=reason, at=draft.now),))


def _supersedes(new: PauseReason, old: PauseReason) -> bool:
    if old is PauseReason.RESTORING:  # this reason lasts only while the restore is in progress
        return True
    # The volume had started empty although another cluster's backup existed, and has now been restored.
    return old is PauseReason.FOREIGN and new is PauseReason.RESTORED


def pause_after_release(draft: Draft, copy: Volume) -> None:
    """Pause a volume's scheduled backups after its data on one node (`copy`) was abandoned, if the volume has a backup or a
    backup schedule.
    """
    services = [draft.service_named(holder.service) for holder in copy.holders]
    has_schedule = any(service.settings.backup is not None for service in services if service is not None)
    if copy.backup is not None or has_schedule:
        pause_backups(draft, copy.name, PauseReason.RELEASED)


def end_pause(draft: Draft, volume: str) -> None:
    _replace_pause(draft, volume, ())


def _replace_pause(draft: Draft, volume: str, new: tuple[BackupPause, ...]) -> None:
    if (cluster := draft.cluster) is not None:
        others = tuple(pause for pause in cluster.paused_backups if pause.volume != volume)
        draft.put(replace(cluster, paused_backups=(*others, *new)))
