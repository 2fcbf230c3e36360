"""Checkpoints: the snapshots that a deployment waits for if it changes a user of data with `backup.before_update`."""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from stackd.base.ids import RevisionId
from stackd.base.time import Instant
from stackd.engine.admit.inputs import Applied, ReportCheckpoint, SkipCheckpoint
from stackd.engine.admit.refusal import Refusal, stack_of
from stackd.engine.slots.ordering.start_order import has_started
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Stack
from stackd.engine.state.model.data_operations import Checkpoint
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.releases.history import releases_of
from stackd.engine.state.view import View
from stackd.engine.state.volumes.backup_scope import backed_up_data
from stackd.engine.state.volumes.persistent_volumes import writable_folders
from stackd.engine.state.volumes.stack_data import copies_in_use, stack_data, update_stack_data

CHECKPOINTS_KEPT = 3
"""Number of recent checkpoints per stack whose snapshots are exempt from retention."""


class CheckpointRequest:
    """Collects the changes of one stack's deployment that must wait for snapshots."""

    def __init__(self, draft: Draft, manifest: StackManifest, *, is_rollback: bool) -> None:
        self._draft = draft
        self._stack = manifest.name
        self._before = draft.stacks.get(manifest.name)
        self._is_rollback = is_rollback
        self._volumes = _protected_volumes(draft, manifest)
        self._users = _users_of(draft, manifest, self._volumes) if self._volumes else set()
        self._changed: set[str] = set()

    def add_change(self, service: str) -> bool:
        """Note that a service is new or gets a new task spec. Return True if that has to wait."""
        if waits := service in self._users and not self._is_rollback:
            self._changed.add(service)
        return waits

    def store(self, dirty: Dirty, revision: RevisionId) -> None:
        """Begin, extend or cancel the stack's pending checkpoint, once the stack and its services are written."""
        draft, data = self._draft, stack_data(self._draft, self._stack)
        if not self._changed and data.pending is None:
            if data.changed_at and not self._volumes:
                update_stack_data(draft, self._stack, changed_at=Instant(0))  # changes go unnoticed from now on
            return
        rows = filter(None, map(draft.service_named, self._users))
        unstarted = [row for row in rows if row.next is not None or not has_started(draft, row)]
        waiting = self._changed | {row.name for row in unstarted if data.pending and row.name in data.pending.waiting}
        pending = None
        if waiting:
            waiting |= {row.name for row in unstarted if row.settings.each_deploy}
            pending = data.pending or _new_checkpoint(draft, self._before, revision)
            pending = replace(pending, volumes=self._volumes, waiting=tuple(sorted(waiting)))
            pending = replace(pending, revision=revision, error="") if self._changed else pending
        if pending != data.pending:
            update_stack_data(draft, self._stack, pending=pending, changed_at=draft.now)
            dirty.mark(row.id for row in draft.services_of_stack(self._stack))


def _protected_volumes(view: View, manifest: StackManifest) -> tuple[str, ...]:
    owners = (one for one in manifest.services if one.settings.backup is not None and one.settings.backup.before_update)
    names = {
        name
        for one in owners
        for name in backed_up_data(view, f"{manifest.name}_{one.name}", spec_of(view, one.spec), one.settings)
    }
    return tuple(sorted({copy.name for copy in copies_in_use(view, names)}))


def _users_of(view: View, manifest: StackManifest, volumes: Collection[str]) -> set[str]:
    """Return the full names of the services that will mount one of the volumes, and of all that depend on them."""
    found = set()
    for one in manifest.services:
        spec = spec_of(view, one.spec)
        own = backed_up_data(view, f"{manifest.name}_{one.name}", spec, one.settings)
        if {*own, *writable_folders(spec)}.intersection(volumes):
            found.add(one.name)
    needs = {one.name: {other.service for other in one.settings.depends_on} for one in manifest.services}
    while more := {name for name, others in needs.items() if others & found} - found:
        found |= more
    return {view.full_service_name(manifest.name, name) for name in found}


def _new_checkpoint(view: View, before: Stack | None, revision: RevisionId) -> Checkpoint:
    if before is None:
        return Checkpoint(revision=revision, since=view.now, at=view.now)
    since = before.data.changed_at or before.updated_at
    releases = (one for one in releases_of(view, before.name) if one.has_worked and not one.restores)
    follows_success = any(not one.replaced_at or one.replaced_at > since for one in releases)
    return Checkpoint(revision=revision, since=since, at=view.now, follows_success=follows_success)


def report_checkpoint(draft: Draft, dirty: Dirty, given: ReportCheckpoint) -> Applied:
    pending = stack_data(draft, given.stack).pending
    if pending is None or (pending.at, pending.volumes) != (given.at, given.volumes):
        return Applied(changed=False)
    if given.error:
        update_stack_data(draft, given.stack, pending=replace(pending, error=given.error))
    else:
        _finish(draft, given.stack, replace(pending, saved=given.saved))
    dirty.mark(row.id for row in draft.services_of_stack(given.stack))
    return Applied(changed=True)


def skip_checkpoint(draft: Draft, dirty: Dirty, given: SkipCheckpoint) -> Applied:
    if (pending := stack_of(draft, given.stack).data.pending) is None:
        raise Refusal("backup.skip.none", f"cannot skip the backup of {given.stack}: no update is waiting for one")
    _finish(draft, given.stack, pending)
    dirty.mark(row.id for row in draft.services_of_stack(given.stack))
    message = f"updating without a snapshot of {', '.join(pending.volumes)}"
    draft.event("backup.skipped", given.stack, message, stack=given.stack, principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def _finish(draft: Draft, stack: str, checkpoint: Checkpoint) -> None:
    """Add a checkpoint to the stack's history. However many fixes fail, the one from before the first failure is kept."""
    history = (*stack_data(draft, stack).checkpoints, replace(checkpoint, waiting=(), error=""))
    kept = {*history[-CHECKPOINTS_KEPT:], *[one for one in history if one.follows_success and one.saved][-1:]}
    update_stack_data(draft, stack, pending=None, checkpoints=tuple(one for one in history if one in kept))
