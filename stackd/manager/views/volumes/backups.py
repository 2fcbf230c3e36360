"""API representations of scheduled backups, and the problems that `stackd status` lists for failed, overdue and paused ones."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator
from functools import cache, partial

from stackd.api.views import BackupView, ProblemView, rfc3339
from stackd.base.time import HOUR, Instant
from stackd.engine.state.model import Service
from stackd.engine.state.status import Volume, VolumeBackup
from stackd.engine.state.values import SYSTEM, BackupPause, PauseReason
from stackd.engine.state.values.data_identity import Upkeep, UpkeepFailure
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import copy_arguments
from stackd.engine.state.volumes.departures import is_outside_cluster
from stackd.engine.state.volumes.restore_history import data_history
from stackd.engine.state.volumes.task_data import describe_data, users_of
from stackd.manager.volumes.backup_policy import ScheduledBackup, next_due, pause_of, paused_schedules, scheduled_backups
from stackd.manager.volumes.folders import can_back_up
from stackd.manager.volumes.held_stacks import held_stacks, unheld_writers
from stackd.manager.volumes.views import backup_view, output_warning, paused_warning, unheld_warning

OVERDUE_NS = HOUR
"""Time after its scheduled start by which a backup must have finished."""

BUSY_ATTEMPTS = 3
"""Number of times in a row that a target may be too busy for its upkeep before that is a problem."""

_PAUSE_REASONS = {
    PauseReason.RESTORING: "a restore of the volume is in progress or was interrupted",
    PauseReason.RESTORED: "the volume was restored",
    PauseReason.RELEASED: "the volume was released from its node",
    PauseReason.FOREIGN: "the volume started empty although its target has another cluster's backup of it",
}


def backup_views(view: View) -> tuple[BackupView, ...]:
    """Return the last backup of each volume that has a backup schedule."""
    return tuple(
        backup_view(one.copy, one.copy.backup or VolumeBackup(target=one.settings.to)) for one in scheduled_backups(view)
    )


def cluster_backup_view(view: View) -> BackupView | None:
    """Return the last backup of the cluster state, or None if it has no schedule."""
    if view.cluster is None or view.cluster.backup is None:
        return None
    return backup_view(None, view.cluster.last_backup or VolumeBackup(target=view.cluster.backup.to))


def backup_problems(view: View, now: Instant) -> Iterator[ProblemView]:
    """Yield a problem for the cluster state and for each volume in use whose last backup failed, or whose next is late or
    paused.
    """
    if view.cluster is not None and view.cluster.backup is not None:
        last = view.cluster.last_backup
        due = next_due(view.cluster.backup, last.at, None) if last is not None and last.at else None
        retry = "the backup will be retried; run `stackd cluster backup FILE` to write one to a file now"
        yield from _problem("cluster", "the cluster state", last, due, now, retry)
    yield from (_pause_problem(pause, service) for pause, service in paused_schedules(view).values())
    yield from _upkeep_problems(view)
    schedules = {one.copy.key: one for one in scheduled_backups(view) if pause_of(view, one) is None}
    yield from _writer_problems(view, schedules.values())
    for scheduled in schedules.values():
        yield from _unclean_problem(scheduled)
        yield from _output_problem(scheduled)
    for copy in view.volumes.values():
        if is_outside_cluster(view, copy):  # no retry can work, and its waiting service has the commands
            continue
        if copy.key in schedules and copy.found is not None and copy.found.real_path:
            yield _link_problem(schedules[copy.key], copy.found.real_path)
        elif copy.key in schedules or _has_failure_to_retry(view, copy):
            due = _scheduled_at(schedules[copy.key]) if copy.key in schedules and copy.since else None
            service = view.service_named(copy.holders[0].service)
            name = f"the {describe_data(copy)} on {copy.hostname}"
            retry = f"run `stackd volume backup {copy_arguments(view, copy)}` to retry"
            yield from _problem(copy.name, name, copy.backup, due, now, retry, service.stack if service is not None else "")


def _has_failure_to_retry(view: View, copy: Volume) -> bool:
    if copy.backup is None or not copy.backup.error:
        return False
    return bool(users_of(view, copy)) and can_back_up(view, copy)


def _link_problem(scheduled: ScheduledBackup, real_path: str) -> ProblemView:
    copy = scheduled.copy
    return ProblemView(
        level="act",
        kind="backup-folder",
        code="backup.folder.refused",
        subject=copy.name,
        stack=scheduled.service.stack,
        what=f"the host folder {copy.name} on {copy.hostname} can't be backed up",
        why="its path leads through a link, which backups don't follow",
        next=f"use its real path in {scheduled.service.name}: {real_path}",
        remind_daily=True,
    )


def _writer_problems(view: View, schedules: Iterable[ScheduledBackup]) -> Iterator[ProblemView]:
    """Yield a warning for each copy that other owners' tasks can change during its backups. A dump needs no pause."""
    stacks_held_for = cache(partial(held_stacks, view, SYSTEM))
    for copy, service, settings in schedules:
        if settings.before:
            continue
        if writers := unheld_writers(view, copy, stacks_held_for(service.stack)):
            warning = unheld_warning(copy, writers)
            yield ProblemView(
                level="know",
                kind="backup-writers",
                subject=copy.name,
                stack=service.stack,
                what=warning.message,
                next=warning.hint,
            )


def _output_problem(scheduled: ScheduledBackup) -> Iterator[ProblemView]:
    """Yield the error output of the last backup. It is not notified, because some programs report their progress there."""
    backup = scheduled.copy.backup
    if backup is None or backup.error or not backup.before_errors:
        return
    warning = output_warning(scheduled.copy, backup.before_errors)
    yield ProblemView(
        level="know",
        kind="backup-output",
        subject=scheduled.copy.name,
        stack=scheduled.service.stack,
        since=rfc3339(backup.at),
        what=warning.message,
        next=warning.hint,
        other_steps=("if that output is harmless, add `2>&1` at the end of `before`",),
        expected=True,
    )


def _unclean_problem(scheduled: ScheduledBackup) -> Iterator[ProblemView]:
    copy = scheduled.copy
    if copy.backup is None or not copy.backup.missing_members:
        return
    warning = paused_warning(copy, copy.backup.missing_members)
    yield ProblemView(
        level="know",
        kind="warning",
        subject=copy.name,
        stack=scheduled.service.stack,
        since=rfc3339(copy.backup.at),
        what=warning.message,
        next=warning.hint,
    )


def _upkeep_problems(view: View) -> Iterator[ProblemView]:
    """Yield one problem for each target that keeps old snapshots, and for each volume whose target lacks its pointer."""
    failures = [one for one in data_history(view).upkeep_failures if not one.is_transient or one.attempts >= BUSY_ATTEMPTS]
    if not failures or (cluster := view.cluster) is None:
        return
    targets = {one.name for one in cluster.backup_targets}
    in_use = {(one.copy.backup.target, one.copy.name) for one in scheduled_backups(view) if one.copy.backup}
    in_use |= {(name, "") for name in targets if cluster.backup is not None and cluster.backup.to in ("", name)}
    growing: dict[str, UpkeepFailure] = {}
    for one in sorted((one for one in failures if one.target in targets), key=lambda one: one.since):
        if one.work is Upkeep.POINT:
            if one.volume in data_history(view).unpublished and any(copy.holders for copy in view.copies_of(one.volume)):
                yield _pointer_problem(one)
        elif any(target == one.target and (one.work is Upkeep.PRUNE or name == one.volume) for target, name in in_use):
            growing.setdefault(one.target, one)
    yield from map(_retention_problem, growing.values())


def _retention_problem(failure: UpkeepFailure) -> ProblemView:
    return ProblemView(
        level="know",
        kind="backup-retention",
        subject=failure.target,
        since=rfc3339(failure.since),
        what=f"old snapshots can't be deleted from the backup target {failure.target}",
        why=failure.error,
        effect="backups still work, but the target grows",
        next="let the target's account delete files; stackd tries again after the next scheduled backup",
    )


def _pointer_problem(failure: UpkeepFailure) -> ProblemView:
    return ProblemView(
        level="know",
        kind="backup-pointer",
        subject=failure.volume,
        since=rfc3339(failure.since),
        what=f"{failure.target} has not recorded which snapshot of {failure.volume} is current",
        why=failure.error,
        effect="a rebuild could restore another one",
        next="make the target writable from the volume's node; stackd keeps trying",
    )


def _pause_problem(pause: BackupPause, service: Service) -> ProblemView:
    first = (
        f"run `stackd volume restore {shlex.quote(pause.volume)}` if you want that backup; "
        if pause.reason is PauseReason.FOREIGN
        else ""
    )
    risk = "replace a good snapshot"
    if service.settings.backup is not None and service.settings.backup.before:
        risk = f"overwrite the dump or {risk}"
    return ProblemView(
        level="act",
        kind="backup-paused",
        subject=pause.volume,
        stack=service.stack,
        since=rfc3339(pause.at),
        what=f"the scheduled backups of {pause.volume} are paused",
        why=f"{_PAUSE_REASONS[pause.reason]}, and a backup could {risk}",
        effect=f"no volume of {service.name} is backed up",
        next=f"{first}check the data, then run `stackd backup resume {shlex.quote(pause.volume)}`",
        remind_daily=True,
    )


def _scheduled_at(scheduled: ScheduledBackup) -> Instant | None:
    """Return when a volume's next backup should start. The first one can't start before the service got its schedule."""
    copy = scheduled.copy
    if copy.backup is not None and copy.backup.at:
        return next_due(scheduled.settings, max(copy.since, copy.backup.at), None)
    due = next_due(scheduled.settings, copy.since, None)
    return None if due is None else max(due, scheduled.service.updated_at)


def _problem(
    subject: str, name: str, last: VolumeBackup | None, due: Instant | None, now: Instant, then: str, stack: str = ""
) -> Iterator[ProblemView]:
    success = f"the last successful backup was at {rfc3339(last.at)}" if last and last.at else "no backup has succeeded yet"
    if last is not None and last.error:
        since, what, why = last.failed_at, f"{name} could not be backed up", f"{last.error}; {success}"
    elif due is not None and now - due >= OVERDUE_NS:
        since, what, why = due, f"the backup of {name} is overdue", success
    else:
        return
    yield ProblemView(
        level="act",
        kind="backup",
        subject=subject,
        stack=stack,
        since=rfc3339(since),
        what=what,
        why=why,
        next=then,
        remind_daily=True,
    )
