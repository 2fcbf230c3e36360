"""Looks up the operations on a whole stack's data, and the services that they affect.

The operations are the backup before a deployment, the rollback with data, and the *rehearsal*, which runs a temporary copy
of a stack on restored backups. A *drill* is a rehearsal of the deployed version. The cluster runs one rollback and one
rehearsal at a time, and stores both in its own record. `Stack.data` has each stack's results (`model.data_operations`).
"""

from __future__ import annotations

import re
from collections import deque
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
from stackd.engine.state.volumes.slot_volumes import kept_copies, service_volumes
from stackd.spec.stack.rehearsal import RehearsalSettings

NO_DATA = StackData()

COPY_NAME = re.compile(f"rehearsal-[0-9a-z]{{{REHEARSAL_ID_LENGTH}}}")


def stack_data(view: View, stack: str) -> StackData:
    record = view.stacks.get(stack)
    return record.data if record is not None else NO_DATA


def update_stack_data(draft: Draft, stack: str, **changes: Any) -> None:
    if (record := draft.stacks.get(stack)) is not None:
        draft.put(replace(record, data=replace(record.data, **changes)))


def target_of(view: View, rollback: DataRollback) -> Release | Revision | None:
    """Return the release or revision to which a rollback with data returns, or None if the record is no longer stored."""
    if rollback.release:  # the rollback of one stack
        return view.releases.get(rollback.release)
    return view.revisions.get(rollback.target)


def active_rollback(view: View) -> DataRollback | None:
    if view.cluster is None:
        return None
    rollback = view.cluster.data_rollback
    if rollback is None or not rollback.is_active:
        return None
    return rollback


def latest_rehearsal(view: View) -> Rehearsal | None:
    return view.cluster.rehearsal if view.cluster is not None else None


def active_rehearsal(view: View) -> Rehearsal | None:
    rehearsal = latest_rehearsal(view)
    if rehearsal is None or rehearsal.finished_at:
        return None
    return rehearsal


def is_rehearsal_copy(view: View, stack: str) -> bool:
    rehearsal = latest_rehearsal(view)
    return rehearsal is not None and rehearsal.copy == stack


def has_private_output(view: View, stack: str) -> bool:
    """Return True if a stack is or was a rehearsal's copy, whose logs may quote the restored data."""
    if COPY_NAME.fullmatch(stack) is None:
        return False
    if stack not in view.stacks:  # nodes keep the logs of a removed copy, which only its name still identifies
        return True
    return is_rehearsal_copy(view, stack)


def rehearsal_settings(view: View, stack: str) -> RehearsalSettings:
    """Return a stack's `x-stackd.rehearse`, which is stored with each service that has backups."""
    settings = (service.submitted.settings.rehearse for service in view.services_of_stack(stack) if not service.removing)
    return next(filter(None, settings), RehearsalSettings())


def record_drill_schedule(draft: Draft, stack: str) -> None:
    """Record when a stack got its schedule of drills. The schedule counts from then, so a deployment starts no drill."""
    # A preview has no backups to rehearse on.
    has_schedule = bool(rehearsal_settings(draft, stack).schedule) and not is_preview(draft, stack)
    had_schedule = bool(stack_data(draft, stack).scheduled_since)
    if has_schedule and not had_schedule:
        update_stack_data(draft, stack, scheduled_since=draft.now)
    elif had_schedule and not has_schedule:
        update_stack_data(draft, stack, scheduled_since=0)


def copies_in_use(view: View, volumes: Iterable[str]) -> list[Volume]:
    """Return the copies of the named volumes that hold a replica's data."""
    # `since` is 0 while a replica has been given the copy, but no data is in it yet.
    copies = (copy for name in volumes for copy in view.copies_of(name) if copy.holders and copy.since)
    return sorted(copies, key=lambda copy: copy.key)


def volumes_of(view: View, service: Service) -> set[str]:
    """Return the volumes and writable host folders that a service's present or queued version mounts."""
    replicas = max(service.settings.replicas, service.submitted.settings.replicas)
    names: set[str] = set()
    for digest in {service.spec, service.submitted.spec}:
        stored = view.specs.get(digest)
        if stored is not None:
            names.update(service_volumes(view, service.name, stored.spec, replicas))
            names.update(writable_folders(stored.spec).keys())
            names.update(copy.name for copy in kept_copies(view, service, stored.spec))
    return names


def uses_data(view: View, service: Service, volumes: Collection[str]) -> bool:
    """Return True if a service mounts one of the volumes, or depends on a service that does, directly or not."""
    queue = deque([service])
    seen = {service.id}
    while queue:
        current = queue.popleft()
        if not volumes_of(view, current).isdisjoint(volumes):
            return True
        for entry in (*current.settings.depends_on, *current.submitted.settings.depends_on):
            dependency = view.service_named(f"{current.stack}_{entry.service}")
            if dependency is not None and dependency.id not in seen:
                seen.add(dependency.id)
                queue.append(dependency)
    return False
