"""Stores the phases of `stackd rehearse`, which runs a temporary copy of a stack on restored backups (design/volumes).

After `start_rehearsal`, `manager.rehearsal` does the work, and reports each phase to `report_rehearsal`: the copy's volumes
are reserved, its services run, and the copy is removed. The copy is a preview, so its volumes are deleted with it. It has
no revision, so it never enters the history. `blank_copy` and `copies_of` use the word in its other sense: a volume's data on
one node.

A *drill* is a rehearsal of the deployed version with the stack's own settings. Any other rehearsal is a *trial*.
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.time import DAY, HOUR, Duration, after
from stackd.engine.admit.commands.releases.deploy import write_stacks
from stackd.engine.admit.commands.releases.removal import drop_stack
from stackd.engine.admit.inputs import Applied, ApplyStacks, ReportRehearsal, StartRehearsal, StopRehearsal
from stackd.engine.admit.refusal import Refusal, stack_of
from stackd.engine.state.dirty import PREVIEWS, Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Stack
from stackd.engine.state.model.data_operations import REHEARSAL_ID_LENGTH, Rehearsal, RehearsalState
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.values import SYSTEM, Owner
from stackd.engine.state.values.data_identity import Candidacy, DataIdentity
from stackd.engine.state.values.environments import Preview
from stackd.engine.state.volumes.copies import as_next_generation, blank_copy, identity_of, new_lineage
from stackd.engine.state.volumes.stack_data import active_rehearsal, update_stack_data
from stackd.spec.stack.rehearsal import TIMEOUT_RULE, is_valid_timeout

_COPY_LIFETIME = Duration(DAY + HOUR)
"""Time after which a copy expires even if no leader ends its rehearsal. It exceeds the longest timeout."""


def start_rehearsal(draft: Draft, given: StartRehearsal) -> Applied:
    """Record a new rehearsal. Raises Refusal if the request is invalid, or the cluster has another rehearsal in progress."""
    stack = stack_of(draft, given.stack)
    if (other := active_rehearsal(draft)) is not None:
        hint = f"wait for it, or run `stackd rehearse {other.stack} --stop`"
        raise Refusal("rehearsal.busy", f"cannot rehearse {stack.name}: a rehearsal of {other.stack} is in progress", hint)
    if given.ref and stack.owner.source not in draft.sources:
        raise Refusal("rehearsal.refused", f"cannot rehearse a branch of {stack.name}: no source deploys it", "omit --ref")
    if given.settings.timeout_ns and not is_valid_timeout(given.settings.timeout_ns):
        raise Refusal("rehearsal.refused", TIMEOUT_RULE)
    rehearsal = Rehearsal(
        id=draft.new_id()[-REHEARSAL_ID_LENGTH:],
        stack=stack.name,
        settings=given.settings,
        principal=given.principal,
        started_at=draft.now,
        ref=given.ref,
        is_drill=not (given.ref or given.settings.services or given.settings.check),
    )
    _store(draft, rehearsal)
    message = f"rehearsing {given.ref or 'the deployed version'} as {rehearsal.copy}"
    draft.event("rehearsal.started", stack.name, message, stack=stack.name, principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def stop_rehearsal(draft: Draft, dirty: Dirty, given: StopRehearsal) -> Applied:
    rehearsal = active_rehearsal(draft)
    if rehearsal is None or rehearsal.stack != given.stack:
        raise Refusal("rehearsal.refused", f"cannot stop the rehearsal of {given.stack}: none is in progress")
    _finish(draft, dirty, replace(rehearsal, state=RehearsalState.NOT_RUN, message=f"stopped by {given.principal.name}"))
    return Applied(changed=True, version=draft.next_version)


def report_rehearsal(draft: Draft, dirty: Dirty, given: ReportRehearsal) -> Applied:
    """Move a rehearsal to the reported phase. A late report about an ended rehearsal is ignored."""
    before = active_rehearsal(draft)
    rehearsal = given.rehearsal
    if before is None or before.id != rehearsal.id:
        return Applied(changed=False)
    if given.copy is not None:
        _run_copy(draft, dirty, rehearsal, given.copy)
    elif rehearsal.state is RehearsalState.RESTORING:
        _reserve_copy(draft, rehearsal)
    else:
        _finish(draft, dirty, rehearsal)
    return Applied(changed=True)


def _reserve_copy(draft: Draft, rehearsal: Rehearsal) -> None:
    """Record the copy and its volumes before any data is written, so that they are removed however the rehearsal ends."""
    names = tuple(rehearsal.private_name(volume.name) for volume in rehearsal.volumes)
    if rehearsal.copy in draft.stacks or any(draft.copies_of(name) for name in names):
        raise Refusal("rehearsal.refused", f"the name {rehearsal.copy} is in use")
    preview = Preview(id=rehearsal.id, expires_at=after(draft.now, _COPY_LIFETIME), volumes=names)
    draft.put(Stack(name=rehearsal.copy, owner=Owner(), created_at=draft.now, updated_at=draft.now, preview=preview))
    draft.wake(preview.expires_at, PREVIEWS)
    for name in names:
        copy = blank_copy(draft, name, rehearsal.node_id)
        # `is_scratch` is written to the node's disk, so that even a rebuilt or restored cluster deletes the volume.
        draft.put(replace(copy, since=draft.now, identity=DataIdentity(lineage=new_lineage(copy, draft.now), is_scratch=True)))
    _store(draft, rehearsal)


def _run_copy(draft: Draft, dirty: Dirty, rehearsal: Rehearsal, manifest: StackManifest) -> None:
    """Deploy the services of a rehearsal's copy on the restored volumes."""
    stack_of(draft, rehearsal.copy)  # raises Refusal if the copy was removed meanwhile
    if not rehearsal.restored_at:
        _mark_volumes_restored(draft, rehearsal)
        rehearsal = replace(rehearsal, restored_at=draft.now)
    command = ApplyStacks(label=f"rehearsal of {rehearsal.stack}", stacks=(manifest,), principal=SYSTEM)
    deployment = write_stacks(draft, dirty, command)
    dirty.mark(deployment.services)
    _store(draft, replace(rehearsal, state=RehearsalState.RUNNING))


def _mark_volumes_restored(draft: Draft, rehearsal: Rehearsal) -> None:
    """Record that the reserved volumes have their data, so that the first replica which needs each volume gets it."""
    for volume in rehearsal.volumes:
        copy = blank_copy(draft, rehearsal.private_name(volume.name), rehearsal.node_id)
        copy = as_next_generation(draft, copy, new_lineage(copy, draft.now))
        identity = replace(identity_of(copy), is_scratch=True)
        draft.put(replace(copy, since=draft.now, identity=identity, candidacy=Candidacy.RESTORED))


def _finish(draft: Draft, dirty: Dirty, rehearsal: Rehearsal) -> None:
    """Remove a rehearsal's copy, and store the result with the original stack."""
    if rehearsal.volumes:  # otherwise the rehearsal has ended before it reserved a copy
        copy = draft.stacks.get(rehearsal.copy)
        if copy is not None:
            drop_stack(draft, dirty, copy, "the rehearsal has ended", SYSTEM)
    rehearsal = replace(rehearsal, finished_at=draft.now)
    _store(draft, rehearsal)
    if rehearsal.is_drill:
        update_stack_data(draft, rehearsal.stack, drill=rehearsal)
    else:
        update_stack_data(draft, rehearsal.stack, trial=rehearsal)
    draft.event("rehearsal.ended", rehearsal.stack, f"{rehearsal.state}: {rehearsal.message}", stack=rehearsal.stack)


def _store(draft: Draft, rehearsal: Rehearsal) -> None:
    assert draft.cluster is not None
    draft.put(replace(draft.cluster, rehearsal=rehearsal))
