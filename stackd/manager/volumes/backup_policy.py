"""Which volumes services want to have backed up, when that is due, and what is in the way. Pure.

When a backup is due follows from the last one alone. So a leader that takes over, or a cluster that was off for a week, makes
one backup and not all that were missed.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from stackd.api.agent.volumes import MAKES_BACKUPS
from stackd.api.views import WarningView
from stackd.base.time import HOUR, MINUTE, Instant, after
from stackd.engine.slots.slots import is_live
from stackd.engine.slots.volumes import kept_volumes
from stackd.engine.state.model import Service
from stackd.engine.state.status import Volume, VolumeBackup
from stackd.engine.state.view import View
from stackd.manager.core.lookup import node_name
from stackd.spec.cron import next_after, schedule_of, zone_of
from stackd.spec.stack import BackupSettings

RETRY_NS = (5 * MINUTE, HOUR)
"""The first and the longest pause after a failure."""


class Scheduled(NamedTuple):
    """A copy of a volume that a service wants to have backed up."""

    copy: Volume
    service: Service
    settings: BackupSettings


def scheduled(view: View) -> Iterator[Scheduled]:
    """Each copy once, also if several services use it."""
    seen: set[str] = set()
    for service in sorted(view.services.values(), key=lambda one: one.name):
        settings, row = service.settings.backup, view.specs.get(service.spec)
        if settings is None or row is None or service.removing:
            continue
        for name in kept_volumes(row.spec):
            for copy in view.copies_of(name):
                if copy.key not in seen and any(holder.service == service.name for holder in copy.holders):
                    seen.add(copy.key)
                    yield Scheduled(copy, service, settings)


def due_at(copy: Volume, settings: BackupSettings) -> Instant | None:
    """When the next backup is due; None if there is nothing to back up yet. After failures it is tried again, ever more
    seldom."""
    return next_due(settings, copy.since, copy.backup) if copy.since else None


def next_due(settings: BackupSettings, since: Instant, backup: VolumeBackup | None) -> Instant | None:
    """The same for anything that there is something of `since` then."""
    last = max(since, backup.at) if backup is not None else since
    due = next_after(schedule_of(settings.schedule), zone_of(settings.time_zone), last)
    if due is None or backup is None or backup.failed_at <= last:
        return due
    shortest, longest = RETRY_NS
    pause = min(max(backup.failed_at - due, shortest), longest)
    return max(due, after(backup.failed_at, pause))


def backup_warnings(view: View, stack: str) -> Iterator[WarningView]:
    """What keeps the services of a stack from being backed up as they ask."""
    targets = {one.name for one in view.cluster.backup_targets} if view.cluster is not None else set()
    for service in sorted(view.services_of_stack(stack), key=lambda one: one.name):
        settings, row = service.settings.backup, view.specs.get(service.spec)
        if settings is None or row is None or service.removing:
            continue
        if not kept_volumes(row.spec):
            yield WarningView(
                message=f"{service.name} has backups, but no volume", hint="mount a named volume, or remove backup"
            )
            continue
        if settings.to not in targets and (settings.to or len(targets) != 1):
            what = f"to the target {settings.to}, and there is no such target" if settings.to else _why_no_target(len(targets))
            hint = f"`stackd backup target add {settings.to or 'NAME'} DIR`, or name one that `stackd backup target ls` lists"
            yield WarningView(message=f"{service.name} is to be backed up {what}", hint=hint)
        if missing := _without_restic(view, service):
            where = ", ".join(missing)
            yield WarningView(
                message=f"{service.name} can't be backed up on {where}: no restic", hint=f"`apt install restic` on {where}"
            )


def _why_no_target(number: int) -> str:
    return "but names none of the cluster's targets" if number else "but the cluster has no backup target"


def _without_restic(view: View, service: Service) -> list[str]:
    """The nodes of its tasks that can make no backup."""
    nodes = {task.node_id for task in view.tasks_of_service(service.id) if task.node_id and is_live(task)}
    statuses = [status for node in nodes if (status := view.node_statuses.get(node)) is not None]
    return sorted(node_name(view, status.id) for status in statuses if MAKES_BACKUPS not in status.description.features)
