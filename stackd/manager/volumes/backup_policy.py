"""Pure functions that find the volumes with a backup schedule, their due times, and obstacles to backing them up.

The due time depends only on the last backup. A new leader, or a cluster that was off for a week, therefore makes one backup
instead of every missed one.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import NamedTuple

from msgspec.structs import replace

from stackd.api.agent.volumes import BACKUP_FEATURE
from stackd.api.views import WarningView, rfc3339
from stackd.base.time import HOUR, MINUTE, SECOND, Instant, after
from stackd.engine.schedule.data_gate import (
    choices_for_new_volume,
)
from stackd.engine.slots.slots import is_live, spec_of
from stackd.engine.state.model import Service
from stackd.engine.state.status import Volume, VolumeBackup
from stackd.engine.state.values import BackupPause
from stackd.engine.state.values.data_identity import (
    ForeignBackup,
    Upkeep,
)
from stackd.engine.state.values.user_limits import StackLimit
from stackd.engine.state.view import View
from stackd.engine.state.volumes.backup_pauses import backup_pause
from stackd.engine.state.volumes.backup_scope import anonymous_data, backed_up_data
from stackd.engine.state.volumes.persistent_volumes import persistent_volumes
from stackd.engine.state.volumes.restore_history import (
    ScheduledVolume,
    awaited_backup,
    data_history,
    is_new,
    lacks_first_backup,
    survey_of,
    target_name,
)
from stackd.engine.state.volumes.slot_volumes import kept_copies
from stackd.engine.state.volumes.task_data import data_of_slot, users_of
from stackd.manager.core.lookup import node_name
from stackd.manager.volumes.folders import folder_warnings
from stackd.spec.stack import BackupSettings, TaskSpec, WhenLost
from stackd.spec.syntax.cron import load_time_zone, next_after, parse_schedule

RETRY_NS = (MINUTE, HOUR)
"""Minimum and maximum retry delay after a failed backup. The next scheduled time is used if it is earlier."""


class ScheduledBackup(NamedTuple):
    """A volume on one node that is backed up on a schedule, with the service that requests this and that service's backup
    settings.
    """

    copy: Volume
    service: Service
    settings: BackupSettings


def scheduled_backups(view: View, limit: StackLimit | None = None) -> Iterator[ScheduledBackup]:
    """Yield each volume that has a backup schedule, once per node that has it, even if several services use it.

    With `limit`, only the schedules of those stacks count.
    """
    seen: set[str] = set()
    for service in sorted((one for one in view.services.values() if one.settings.backup), key=lambda one: one.name):
        settings, row = service.settings.backup, view.specs.get(service.spec)
        if settings is None or row is None or service.removing:
            continue
        if limit is not None and not limit.covers(service.stack):
            continue
        for name in _scheduled_data(view, service, row.spec):
            for copy in view.copies_of(name):
                if copy.key not in seen and any(holder.service == service.name for holder in copy.holders):
                    seen.add(copy.key)
                    yield ScheduledBackup(copy, service, _settings_for(copy, service, settings))


def _scheduled_data(view: View, service: Service, spec: TaskSpec) -> tuple[str, ...]:
    return backed_up_data(view, service.name, spec, service.settings)


def _settings_for(copy: Volume, service: Service, settings: BackupSettings) -> BackupSettings:
    """Replace the dump of an anonymous volume with a pause for `when_lost: restore`, which starts on its files as they are."""
    if copy.target and settings.before and service.settings.when_lost is WhenLost.RESTORE:
        return replace(settings, before="", stops=False)
    return settings


def anonymous_companions(view: View, copy: Volume, limit: StackLimit | None = None) -> list[Volume]:
    """Return the other anonymous volumes of the replicas that use a copy, without logs and caches.

    A user who backs up a service's volume by its name may not know that its data is in one of these.
    """
    found = {}
    for holder in users_of(view, copy):
        service = view.service_named(holder.service)
        if service is None or (limit is not None and not limit.covers(service.stack)):
            continue
        for other in anonymous_data(view, service, spec_of(view, service.spec), holder.slot):
            if other.node_id == copy.node_id and other.name != copy.name and holder in other.holders:
                found[other.name] = other
    return list(found.values())


def settings_of(view: View, copy: Volume, limit: StackLimit | None = None) -> BackupSettings | None:
    """Return the backup settings of the service that uses a volume on one node, or None if it has none."""
    return next((one.settings for one in scheduled_backups(view, limit) if one.copy.key == copy.key), None)


def pause_of(view: View, backup: ScheduledBackup) -> BackupPause | None:
    """Return the record that pauses a volume's scheduled backup, or None if it isn't paused.

    The pause of any volume of its replica counts, because the pre-backup command may write its dump into that one.
    """
    service, row = backup.service, view.specs.get(backup.service.spec)
    slots = (holder.slot for holder in backup.copy.holders if holder.service == service.name)
    names = (backup.copy.name, *(name for slot in slots if row for name in data_of_slot(view, service, row.spec, slot)))
    return next(filter(None, (backup_pause(view, name) for name in names)), None)


def paused_schedules(view: View) -> dict[str, tuple[BackupPause, Service]]:
    """Return the volumes whose scheduled backups are paused, by name, each with the pause record and the service that has the
    schedule. The volume may not exist on any node, for example after `stackd volume abandon`.
    """
    found = {}
    for service in view.services.values() if view.cluster is not None and view.cluster.paused_backups else ():
        row = view.specs.get(service.spec)
        if row is not None and service.settings.backup is not None and not service.removing:
            slots = sorted({task.slot for task in view.tasks_of_service(service.id)})
            mounted = (name for slot in slots for name in data_of_slot(view, service, row.spec, slot))  # as in `pause_of`
            pauses = filter(None, (backup_pause(view, name) for name in (*_scheduled_data(view, service, row.spec), *mounted)))
            found.update({pause.volume: (pause, service) for pause in pauses})
    return found


def due_at(copy: Volume, settings: BackupSettings) -> Instant | None:
    """Return when a volume's next backup is due, or None if it has no data yet. Failed backups are retried with backoff."""
    return next_due(settings, copy.since, copy.backup) if copy.since else None


def next_due(settings: BackupSettings, since: Instant, backup: VolumeBackup | None) -> Instant | None:
    """Return when the next backup is due for data that has existed since `since`, or None if the schedule never fires."""
    last = max(since, backup.at) if backup is not None else since
    schedule, zone = parse_schedule(settings.schedule), load_time_zone(settings.time_zone)
    due = next_after(schedule, zone, last)
    if due is None or backup is None or backup.failed_at <= last:
        return due
    shortest, longest = RETRY_NS
    pause = min(max(backup.failed_at - due, shortest), longest)
    retry = after(backup.failed_at, pause)
    return max(due, min(retry, next_after(schedule, zone, backup.failed_at) or retry))


def backup_ages(view: View, now: Instant) -> dict[tuple[str, str], int]:
    """Return the age in nanoseconds of each backup, by volume and node. Both are "" for the cluster state. Data that has a
    schedule but no backup counts from its beginning, so that an alert on the age covers it.
    """
    times = {(one.copy.name, one.copy.hostname): one.copy.since for one in scheduled_backups(view) if one.copy.since}
    for copy in view.volumes.values():
        if copy.backup is not None and copy.backup.at and any(view.service_named(one.service) for one in copy.holders):
            times[copy.name, copy.hostname] = copy.backup.at
    if (cluster := view.cluster) is not None and cluster.backup is not None:
        times["", ""] = cluster.last_backup.at if cluster.last_backup and cluster.last_backup.at else cluster.created_at
    return {labels: max(0, now - at) for labels, at in times.items()}


def is_prune_due(view: View, target: str, last: Instant, now: Instant) -> bool:
    """Return True if a new week has begun since the time `last`, or a new day if the target's last prune has failed."""
    has_failed = any((one.target, one.work) == (target, Upkeep.PRUNE) for one in data_history(view).upkeep_failures)
    then, today = (datetime.fromtimestamp(at / SECOND, UTC).isocalendar() for at in (last, now))
    return last > 0 and (then != today if has_failed else (then.year, then.week) != (today.year, today.week))


def backup_warnings(view: View, stack: str) -> Iterator[WarningView]:
    """Yield a warning for each obstacle to the scheduled backups of a stack's services."""
    targets = {one.name for one in view.cluster.backup_targets} if view.cluster is not None else set()
    for service in sorted(view.services_of_stack(stack), key=lambda one: one.name):
        settings, row = service.settings.backup, view.specs.get(service.spec)
        if settings is None or row is None or service.removing:
            continue
        yield from folder_warnings(view, service, settings)
        if not _scheduled_data(view, service, row.spec):
            yield _no_data_warning(view, service, row.spec)
            continue
        if settings.to not in targets and (settings.to or len(targets) != 1):
            what = f"to the target {settings.to}, which does not exist" if settings.to else _why_no_target(len(targets))
            hint = f"run `stackd backup target add {settings.to or 'NAME'} DIR`, or use a target from `stackd backup target ls`"
            yield WarningView(message=f"{service.name} is set to be backed up {what}", hint=hint)
        yield from _new_volume_warnings(
            view, service, backed_up_data(view, service.name, row.spec, service.settings), target_name(view, settings)
        )
        for name in [name for name in persistent_volumes(row.spec) if "{{" in name and view.copies_of(name)]:
            hint = "use only {{.Task.Slot}}, with or without {{.Service.Name}}, in a volume's name"
            yield WarningView(message=f"the volume {name} can't be backed up, because only its node knows its name", hint=hint)
        if missing := _without_restic(view, service):
            where = ", ".join(missing)
            yield WarningView(
                message=f"{service.name} can't be backed up on {where}: restic is not installed",
                hint=f"run `apt install restic` on {where}",
            )


def _no_data_warning(view: View, service: Service, spec: TaskSpec) -> WarningView:
    if kept_copies(view, service, spec):
        message = f"{service.name} has a backup schedule, but its anonymous volume counts as a cache"
        return WarningView(message=message, hint="to back it up, set `x-stackd: {volumes: {logs_and_caches: data}}`")
    return WarningView(
        message=f"{service.name} has a backup schedule but no volume",
        hint=(
            "an image's VOLUME is backed up once it is written; otherwise mount a named volume, "
            "name a bind mount in `backup.folders`, or remove the backup setting"
        ),
    )


def _new_volume_warnings(view: View, service: Service, volumes: tuple[str, ...], target: str) -> Iterator[WarningView]:
    survey = survey_of(view, target)
    for name in volumes if survey is not None and not service.settings.restores_missing else ():
        is_unchecked = all(lacks_first_backup(view, copy) for copy in view.copies_of(name) if copy.holders)
        if foreign := awaited_backup(view, ScheduledVolume(name, service, target)):
            yield _foreign_warning(view, foreign, target, f"{service.name} won't start before you choose its data")
        elif survey is not None and survey.error and is_unchecked and name not in data_history(view).decided:
            yield WarningView(
                message=f"the new volume {name} starts empty, but {target} may have an earlier backup of it: {survey.error}",
                hint=f"make {target} reachable; the volume isn't backed up until stackd has checked it",
            )


def target_warnings(view: View, target: str) -> Iterator[WarningView]:
    """Yield a warning for each volume that has to wait because a target has another cluster's backup of it."""
    survey = survey_of(view, target)
    for foreign in survey.foreign if survey is not None else ():
        name = foreign.volume
        if is_new(view, name) and name not in data_history(view).decided:
            yield _foreign_warning(view, foreign, target, "a new volume of that name with `backup` will wait")
        elif backup_pause(view, name) is not None:
            hint = (
                f"run `stackd volume restore {name} --from {target}`, or keep the present data: `stackd backup resume {name}`"
            )
            yield _foreign_warning(view, foreign, target, "the volume's backups are paused", hint)


def _foreign_warning(view: View, foreign: ForeignBackup, target: str, effect: str, hint: str = "") -> WarningView:
    return WarningView(
        message=f"{target} has another cluster's backup of {foreign.volume}, made at {rfc3339(foreign.at)}, so {effect}",
        hint=hint or choices_for_new_volume(view, foreign.volume, target),
    )


def _why_no_target(number: int) -> str:
    return "but does not say which of the cluster's backup targets to use" if number else "but the cluster has no backup target"


def _without_restic(view: View, service: Service) -> list[str]:
    """Return the names of the nodes that run the service's tasks but cannot make backups."""
    nodes = {task.node_id for task in view.tasks_of_service(service.id) if task.node_id and is_live(task)}
    statuses = [status for node in nodes if (status := view.node_statuses.get(node)) is not None]
    return sorted(node_name(view, status.id) for status in statuses if BACKUP_FEATURE not in status.description.features)
