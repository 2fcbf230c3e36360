"""Reads and updates the records in `data_operations`, and finds the services that use some data."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from typing import Any

from msgspec.structs import replace

from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Revision, Service
from stackd.engine.state.model.data_operations import REHEARSAL_ID_LENGTH, DataRollback, Rehearsal, StackData
from stackd.engine.state.model.releases import Release
from stackd.engine.state.sources.ownership import is_preview
from stackd.engine.state.status import Volume
from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import writable_folders
from stackd.engine.state.volumes.slot_volumes import service_volumes
from stackd.spec.stack.rehearsal import RehearsalSettings

NO_DATA = StackData()

COPY_NAME = re.compile(f"rehearsal-[0-9a-z]{{{REHEARSAL_ID_LENGTH}}}")


def stack_data(view: View, stack: str) -> StackData:
    row = view.stacks.get(stack)
    return row.data if row is not None else NO_DATA


def update_stack_data(draft: Draft, stack: str, **changes: Any) -> None:
    if (row := draft.stacks.get(stack)) is not None:
        draft.put(replace(row, data=replace(row.data, **changes)))


def target_of(view: View, rollback: DataRollback) -> Release | Revision | None:
    """Return what a rollback with data returns to, or None if that is no longer stored."""
    return view.releases.get(rollback.release) if rollback.release else view.revisions.get(rollback.target)


def active_rollback(view: View) -> DataRollback | None:
    rollback = view.cluster.data_rollback if view.cluster is not None else None
    return rollback if rollback is not None and rollback.is_active else None


def latest_rehearsal(view: View) -> Rehearsal | None:
    return view.cluster.rehearsal if view.cluster is not None else None


def active_rehearsal(view: View) -> Rehearsal | None:
    rehearsal = latest_rehearsal(view)
    return rehearsal if rehearsal is not None and not rehearsal.finished_at else None


def is_rehearsal_copy(view: View, stack: str) -> bool:
    return (rehearsal := latest_rehearsal(view)) is not None and rehearsal.copy == stack


def has_private_output(view: View, stack: str) -> bool:
    """Return True if a stack is or was a rehearsal's copy. Nodes keep its logs when nothing but its name is left."""
    return COPY_NAME.fullmatch(stack) is not None and (stack not in view.stacks or is_rehearsal_copy(view, stack))


def rehearsal_settings(view: View, stack: str) -> RehearsalSettings:
    """Return a stack's `x-stackd.rehearse`, which is stored with each service that has backups."""
    found = (row.submitted.settings.rehearse for row in view.services_of_stack(stack) if not row.removing)
    return next(filter(None, found), RehearsalSettings())


def record_drill_schedule(draft: Draft, stack: str) -> None:
    """Let a new schedule of drills count from now, so that a deployment starts none. A preview has no backups to try."""
    has_schedule = bool(rehearsal_settings(draft, stack).schedule) and not is_preview(draft, stack)
    if has_schedule != bool(stack_data(draft, stack).scheduled_since):
        update_stack_data(draft, stack, scheduled_since=draft.now if has_schedule else 0)


def copies_in_use(view: View, volumes: Iterable[str]) -> list[Volume]:
    """Return the copies of the named volumes that hold a replica's data."""
    copies = (copy for name in volumes for copy in view.copies_of(name) if copy.holders and copy.since)
    return sorted(copies, key=lambda copy: copy.key)


def volumes_of(view: View, service: Service) -> set[str]:
    """Return the volumes and writable host folders that a service's present or queued version mounts."""
    rows = filter(None, map(view.specs.get, {service.spec, service.submitted.spec}))
    replicas = max(service.settings.replicas, service.submitted.settings.replicas)
    return {
        name for row in rows for name in (*service_volumes(view, service.name, row.spec, replicas), *writable_folders(row.spec))
    }


def uses_data(view: View, service: Service, volumes: Collection[str]) -> bool:
    """Return True if a service mounts one of the volumes, or depends on a service that does, directly or not."""
    found, seen = [service], {service.id}
    for one in found:  # the list grows
        if not volumes_of(view, one).isdisjoint(volumes):
            return True
        for dependency in (*one.settings.depends_on, *one.submitted.settings.depends_on):
            if (other := view.service_named(f"{one.stack}_{dependency.service}")) is not None and other.id not in seen:
                seen.add(other.id)
                found.append(other)
    return False
