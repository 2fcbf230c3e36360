"""Gives a service back the version that an automatic revert has displaced, if the old one doesn't start (design/061).

This happens once for each service, and never after a person has asked for the old version. The stack stays held.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Set
from functools import partial

from msgspec.structs import replace

from stackd.base.time import MILLISECOND, after
from stackd.engine.admit.commands.releases.deploy import restore_stacks
from stackd.engine.admit.inputs import Mixture, RestoreStacks
from stackd.engine.admit.refusal import Refusal
from stackd.engine.outcome.failed_reverts import reinstatement_times
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.outcome.staying_services import missing_dependencies, with_manual_changes
from stackd.engine.slots.ordering.start_order import dependencies_of, reachable
from stackd.engine.slots.routes.public_services import serves_visitors
from stackd.engine.state.dirty import REVERTING, Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model.manifest import ServiceManifest, StackManifest, mix_stacks
from stackd.engine.state.model.outcomes import OutcomeState
from stackd.engine.state.model.releases import Release
from stackd.engine.state.releases.history import rejected_release, rejected_stack, restorable_manifest
from stackd.engine.state.releases.records import record_revert, settle_revert
from stackd.engine.state.values import SYSTEM
from stackd.engine.state.view import View


def watch_reverts(draft: Draft, dirty: Dirty) -> None:
    """Have the next step look at the reverts in whose stacks a failed service has changed."""
    outcomes = filter(None, map(draft.outcomes.get, dirty.services))
    failed = (outcome.key for outcome in outcomes if outcome.state is OutcomeState.FAILED)
    if any(_open_reverts(draft, failed)):
        draft.more[REVERTING] = None


def reinstate_displaced(draft: Draft, dirty: Dirty) -> None:
    """Replace each old version that has failed to start after a revert, and set timers for those that still may."""
    failed = (outcome.key for outcome in draft.outcomes_in(OutcomeState.FAILED))
    for release in list(_open_reverts(draft, failed)):
        times = reinstatement_times(draft, release)
        for at in times.values():
            draft.wake(at, REVERTING)
        stuck = {key for key, at in times.items() if at <= draft.now}
        if not stuck:
            continue
        latest = latest_revision(draft, release.source)
        if latest is not None and latest.created_at == draft.now:
            draft.wake(after(draft.now, MILLISECOND), REVERTING)  # only their times order the revisions of a source
            continue
        savepoint = draft.savepoint()
        try:
            _reinstate(draft, dirty, release, stuck)
        except Refusal as refusal:
            draft.rollback(savepoint)
            settle_revert(draft, release.stack)
            message = f"cannot give {', '.join(sorted(stuck))} the version from before the revert: {refusal.reply.message}"
            draft.event("revision.stays", release.label, message, stack=release.stack, revision=release.revision)


def _open_reverts(view: View, services: Iterable[str]) -> Iterator[Release]:
    stacks = {service.stack for service in filter(None, map(view.services.get, services))}
    for stack in sorted(stacks):
        yield from (release for release in view.stored_releases(stack)[-1:] if release.may_reinstate)


def _reinstate(draft: Draft, dirty: Dirty, release: Release, stuck: Set[str]) -> None:
    revert = release.revert
    failed = rejected_release(draft.stored_releases(release.stack))
    rejected = rejected_stack(draft, release.stack)
    present = restorable_manifest(draft, release.manifest, release)
    if revert is None or failed is None or rejected is None or present is None:
        raise Refusal("revision.gone", "its definition is no longer stored")
    keys = _with_companions(draft, present, rejected, stuck, set(revert.displaced))
    services = [_as_it_is(draft, present, old) for old in present.services if old.name not in keys]
    services += (wanted for wanted in rejected.services if wanted.name in keys)
    source = present.owner.source
    latest = latest_revision(draft, source) if source else None
    command = RestoreStacks(
        label=(latest or release).label,
        source=source,
        stacks=(mix_stacks(present, rejected, sorted(services, key=lambda service: service.name)),),
        principal=SYSTEM,
        subject=f"{', '.join(sorted(stuck))} of {release.stack} back on release {failed.number}",
        back_from=failed.label,
        reverts=latest is not None and latest.reverts,
        is_partial=bool(source),
        mixtures=(Mixture(origin=present, stayed=tuple(sorted(keys))),),
        reinstates=True,
    )
    applied = restore_stacks(draft, dirty, command)
    displaced = tuple(key for key in revert.displaced if key not in keys)
    revert = replace(revert, displaced=displaced, not_started=(*revert.not_started, *sorted(stuck)))
    record_revert(draft, release.stack, applied.revision, revert)


def _with_companions(
    view: View, present: StackManifest, rejected: StackManifest, stuck: Set[str], displaced: Set[str]
) -> set[str]:
    """Add to the `stuck` services their successors after a rename, and the dependencies with which they have worked.

    A worker takes no dependency away from the services that visitors use.
    """
    keys = set(stuck)
    if not stuck <= displaced:
        keys |= displaced - {old.name for old in present.services}
    for service in filter(None, (view.service_named(f"{present.name}_{key}") for key in stuck)):
        for dependency in reachable(service, partial(dependencies_of, view)):
            key = dependency.name.removeprefix(f"{present.name}_")
            if key in displaced and (serves_visitors(view, service) or not serves_visitors(view, dependency)):
                keys.add(key)
    return keys | missing_dependencies(rejected, keys, present)


def _as_it_is(view: View, stack: StackManifest, defined: ServiceManifest) -> ServiceManifest:
    service = view.service_named(f"{stack.name}_{defined.name}")
    return defined if service is None else with_manual_changes(view, service, defined)
