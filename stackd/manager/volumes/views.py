"""API representations of volumes: their nodes, the services that use them and their last backup."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from stackd.api.views import BackupView, VolumeView, WarningView, rfc3339
from stackd.base.time import SECOND
from stackd.engine.state.status import Volume, VolumeBackup
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import (
    is_disputed,
    is_gone,
)
from stackd.engine.state.volumes.task_data import users_of
from stackd.manager.volumes.folders import can_back_up


def volume_view(view: View, copy: Volume) -> VolumeView:
    status = view.node_statuses.get(copy.node_id)
    users = users_of(view, copy)
    return VolumeView(
        name=copy.name,
        node=copy.hostname or copy.node_id,
        node_id=copy.node_id,
        node_state=status.state if status is not None else "removed",
        state=_state(copy, is_used=bool(users)),
        used_by=tuple(f"{one.service}.{one.slot}" if one.slot else one.service for one in users),
        pins_tasks=not users or bool(users_of(view, copy, pinned=True)),
        can_back_up=can_back_up(view, copy),
        anonymous_path=copy.target,
        since=rfc3339(copy.since),
        backup=backup_view(copy, copy.backup) if copy.backup is not None else None,
    )


def _state(copy: Volume, *, is_used: bool) -> str:
    if copy.removing:
        return "removing"
    if is_gone(copy):
        return "missing"
    if is_disputed(copy):
        return "disputed"
    return "current" if is_used else "orphaned" if copy.holders else str(copy.candidacy or "stale")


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
        warnings=tuple(_backup_warnings(copy, backup)) if copy is not None else (),
    )


def _backup_warnings(copy: Volume, backup: VolumeBackup) -> Iterator[WarningView]:
    if backup.unheld_writers:
        yield unheld_warning(copy, backup.unheld_writers)
    if backup.missing_members:
        yield paused_warning(copy, backup.missing_members)
    if backup.before_errors:
        yield output_warning(copy, backup.before_errors)


def output_warning(copy: Volume, errors: str) -> WarningView:
    """Return the warning that a pre-backup command has written to its error output, and has succeeded all the same."""
    return WarningView(
        message=f"the `before` command of the backup of {copy.name} exited with 0, but reported: {errors}",
        hint="a pipe hides a failed dump, so let the program write the file itself, as in `pg_dump -Fc -f FILE`",
    )


def unheld_warning(copy: Volume, writers: Sequence[str]) -> WarningView:
    return WarningView(
        message=(
            f"a backup of {copy.name} on {copy.hostname} may be inconsistent: {', '.join(writers)} can write there, "
            "and a limited user's backup doesn't interrupt other stacks"
        ),
        hint="ask an admin to mount it read-only in those services, or back up a dump with `backup.before`",
    )


def paused_warning(copy: Volume, missing: Sequence[str]) -> WarningView:
    names = ", ".join(missing)
    verb = "was" if len(missing) == 1 else "were"
    return WarningView(
        message=f"the backup of {copy.name} paused its tasks instead of stopping them, because {names} {verb} missing",
        hint="back it up again when all members are back, because this snapshot lacks what the tasks kept only in memory",
    )
