"""Pauses of a volume's scheduled backups after its data was replaced by a restore, or abandoned with `stackd volume release`.

The next backup would overwrite the restored dump, or store an empty volume in place of the day's snapshot. A pause belongs to
the volume's name and is stored with the cluster, because it must outlive each copy. Only a user ends it.
"""

from __future__ import annotations

import msgspec

from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service
from stackd.engine.state.status import Volume
from stackd.engine.state.values import BackupPause, PauseReason
from stackd.engine.state.view import View


def backup_pause(view: View, volume: str) -> BackupPause | None:
    """Return the pause of a volume's scheduled backups, or None."""
    pauses = view.cluster.paused_backups if view.cluster is not None else ()
    return next((one for one in pauses if one.volume == volume), None)


def pause_backups(draft: Draft, volume: str, reason: PauseReason) -> None:
    """Pause a volume's scheduled backups. An existing pause is kept, unless it belongs to a restore that is still in
    progress.
    """
    known = backup_pause(draft, volume)
    if (
        known is None
        or known.reason is PauseReason.RESTORING
        or (known.reason, reason) == (PauseReason.FOREIGN, PauseReason.RESTORED)
    ):
        _replace_pause(draft, volume, (BackupPause(volume=volume, reason=reason, at=draft.now),))


def pause_after_release(draft: Draft, copy: Volume) -> None:
    """Pause a volume's scheduled backups after its data on one node (`copy`) was abandoned, if the volume has a backup or a
    backup schedule.
    """
    services: list[Service | None] = [draft.service_named(holder.service) for holder in copy.holders]
    if copy.backup is not None or any(one is not None and one.settings.backup is not None for one in services):
        pause_backups(draft, copy.name, PauseReason.RELEASED)


def end_pause(draft: Draft, volume: str) -> None:
    _replace_pause(draft, volume, ())


def _replace_pause(draft: Draft, volume: str, new: tuple[BackupPause, ...]) -> None:
    if (cluster := draft.cluster) is not None:
        others = tuple(one for one in cluster.paused_backups if one.volume != volume)
        draft.put(msgspec.structs.replace(cluster, paused_backups=(*others, *new)))
