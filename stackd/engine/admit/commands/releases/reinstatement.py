"""Handles an automatic revert after which the old version of a service doesn't work (design/releases).

For example, a release migrates the database and updates `web`, but its smoke test fails. The revert *displaces* the new
`web`, although that version works, and the old `web` refuses the migrated schema. stackd can't foresee this, because data
that a service reaches over the network is invisible. So a further release *reinstates* the new `web`. Undoing the whole
revert instead would bring back the broken service, and restart the services that work.

`Release.revert.displaced` lists the services that can be reinstated. A reinstated service leaves the list, so it can't
switch back and forth. The list is emptied when a user asks for the old version. The stack stays held (`holds`), because the
release has still failed.

An old version that starts is judged by its answers (`outcome.version_comparisons`). If the new version has yet to show that it
does better, its reinstatement is a *trial*. If the trial fails, one more release restores the release before it.

The engine step calls `requeue_failed_reverts` to notice a failure, and `repair_failed_reverts` to act on the failure.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Set
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from stackd.base.time import MILLISECOND, after
from stackd.engine.admit.commands.releases.deploy import restore_stacks
from stackd.engine.admit.inputs import Mixture, RestoreStacks
from stackd.engine.admit.refusal import Refusal
from stackd.engine.outcome.failed_reverts import reinstatement_times
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.outcome.staying_services import missing_dependencies, with_manual_changes
from stackd.engine.outcome.version_comparisons import has_lost_comparison, needs_trial
from stackd.engine.slots.ordering.start_order import dependencies_of, reachable
from stackd.engine.slots.routes.public_services import serves_visitors
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.dirty import REVERTING, Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service
from stackd.engine.state.model.manifest import StackManifest, mix_stacks
from stackd.engine.state.model.outcomes import OutcomeState
from stackd.engine.state.model.releases import Release, Revert
from stackd.engine.state.releases.history import rejected_release, rejected_stack, restorable_manifest
from stackd.engine.state.releases.records import content_of, record_revert, settle_revert
from stackd.engine.state.routes.lookups import routes_of
from stackd.engine.state.values import SYSTEM
from stackd.engine.state.view import View
from stackd.engine.state.volumes.service_data import ServiceData


class _Correction(NamedTuple):
    """A release that follows a revert: its definition, its entry in the history, and the revert's record from then on."""

    stack: StackManifest
    mixture: Mixture
    subject: str
    revert: Revert


def requeue_failed_reverts(draft: Draft, dirty: Dirty) -> None:
    """Schedule `repair_failed_reverts` for the next step if this step has reconciled a failed service of a reverted stack."""
    outcomes = filter(None, map(draft.outcomes.get, dirty.services))
    failed = (outcome.key for outcome in outcomes if outcome.state is OutcomeState.FAILED or outcome.rollback is not None)
    if any(_open_reverts(draft, failed)):
        draft.more[REVERTING] = None


def repair_failed_reverts(draft: Draft, dirty: Dirty) -> None:
    """Reinstate each service whose old version has had its time to start, and set timers for the other failing services."""
    for release in _failing_reverts(draft):
        deadlines = reinstatement_times(draft, release)
        for deadline in deadlines.values():
            draft.wake(deadline, REVERTING)
        not_started = {key for key, deadline in deadlines.items() if deadline <= draft.now}
        if not not_started:
            continue
        latest = latest_revision(draft, release.source)
        if latest is not None and latest.created_at == draft.now:
            # The revisions of a source are ordered only by time, so the next revision needs a later timestamp.
            draft.wake(after(draft.now, MILLISECOND), REVERTING)
            continue
        _try_reinstate(draft, dirty, release, not_started)


def abandon_reinstatements(draft: Draft) -> None:
    """Keep the old versions after an internal error, so that nobody waits for a reinstatement."""
    for release in _failing_reverts(draft):
        settle_revert(draft, release.stack)


def _failing_reverts(view: View) -> list[Release]:
    failed = (outcome.key for outcome in (*view.outcomes_in(OutcomeState.FAILED), *view.rolled_back_outcomes()))
    return list(_open_reverts(view, failed))


def _open_reverts(view: View, service_ids: Iterable[str]) -> Iterator[Release]:
    """Yield the current releases of the services' stacks that are reverts, and may still be corrected."""
    services = filter(None, map(view.services.get, service_ids))
    for stack in sorted({service.stack for service in services}):
        history = view.stored_releases(stack)
        if history and history[-1].may_reinstate:
            yield history[-1]


def _try_reinstate(draft: Draft, dirty: Dirty, release: Release, not_started: Set[str]) -> None:
    """Reinstate services. If admission refuses the deployment, report the reason and keep the old versions for good."""
    savepoint = draft.savepoint()
    try:
        if release.revert is not None and release.revert.on_trial:
            _undo_trial(draft, dirty, release, release.revert)
        else:
            _reinstate(draft, dirty, release, not_started)
    except Refusal as refusal:
        draft.rollback(savepoint)
        settle_revert(draft, release.stack)
        message = f"cannot give {', '.join(sorted(not_started))} the version from before the revert: {refusal.reply.message}"
        draft.event("revision.stays", release.label, message, stack=release.stack, revision=release.revision)


def _reinstate(draft: Draft, dirty: Dirty, release: Release, not_started: Set[str]) -> None:
    """Deploy the revert `release` again, but with the new versions of the `not_started` services. Raises Refusal."""
    revert = release.revert
    new_stack = rejected_stack(draft, release.stack)
    old_stack = restorable_manifest(draft, release.manifest, release)
    if revert is None or new_stack is None or old_stack is None:
        raise Refusal("revision.gone", "its definition is no longer stored")

    # A version that is known to work comes first. It may be all that the other services lack.
    untried = _untried_services(draft, release.stack, not_started)
    known = not_started - set(untried)
    on_trial = "" if known else untried[0]
    not_started = known or {on_trial}

    displaced = {*revert.displaced, *(not_started & set(revert.compared))}
    reinstated = _services_to_reinstate(draft, old_stack, new_stack, not_started, displaced)
    mixed_stack = _mix_versions(draft, old_stack, new_stack, reinstated)
    subject = f"{', '.join(sorted(not_started))} of {release.stack} back on release {revert.rejected}"
    # The old versions of the other services may still fail, so the added release inherits the rest of the lists.
    revert = replace(
        revert,
        displaced=tuple(key for key in revert.displaced if key not in reinstated),
        not_started=(*revert.not_started, *sorted(not_started)),
        compared=tuple(key for key in revert.compared if key not in reinstated or key == on_trial),
        on_trial=on_trial,
    )
    # The history shows the old release, "except for" the services in `stayed`, which have the failed release's version.
    mixture = Mixture(origin=old_stack, stayed=tuple(sorted(reinstated)))
    _deploy(draft, dirty, release, _Correction(mixed_stack, mixture, subject, revert))


def _untried_services(view: View, stack: str, keys: Set[str]) -> list[str]:
    """Return the keys of the services that need a trial. Those without a route come first, because the others may call them."""
    services = {key: view.service_named(f"{stack}_{key}") for key in keys}
    untried = {key: service for key, service in services.items() if service is not None and needs_trial(view, service)}
    return sorted(untried, key=lambda key: (bool(routes_of(view, untried[key])), key))


def _undo_trial(draft: Draft, dirty: Dirty, trial: Release, revert: Revert) -> None:
    """Deploy the release before a failed trial again. Raises Refusal."""
    before = draft.releases.get(f"{trial.stack}/{trial.number - 1}")
    old_stack = restorable_manifest(draft, before.manifest, trial) if before is not None else None
    if before is None or old_stack is None:
        raise Refusal("revision.gone", "its definition is no longer stored")
    stack = _mix_versions(draft, old_stack, old_stack, _changed_by(draft, trial, old_stack))
    subject = f"{revert.on_trial} of {trial.stack} does not work on release {revert.rejected} either"
    revert = replace(revert.without_comparison(revert.on_trial), not_started=before.not_started)
    _deploy(draft, dirty, trial, _Correction(stack, Mixture(origin=old_stack, stayed=()), subject, revert))


def _changed_by(view: View, release: Release, before: StackManifest) -> set[str]:
    """Return the keys of the services that a release defines differently than the manifest `before` it."""
    content = content_of(view, release.manifest)
    return {service.name for service in before.services if content is None or service not in content.services}


def _deploy(draft: Draft, dirty: Dirty, release: Release, correction: _Correction) -> None:
    """Add the release that corrects the revert `release`. Raises Refusal."""
    failed_release = rejected_release(draft.stored_releases(release.stack))
    if failed_release is None:
        raise Refusal("revision.gone", "its definition is no longer stored")
    source = correction.stack.owner.source
    latest = latest_revision(draft, source) if source else None
    command = RestoreStacks(
        label=(latest or release).label,  # a source stays at its current commit
        source=source,
        stacks=(correction.stack,),
        principal=SYSTEM,
        subject=correction.subject,
        back_from=failed_release.label,  # like the revert, this revision is recorded as a rollback of the failed commit
        # `reverts` is the repository's setting `on_failure: revert`. Retries and listings read the setting from the source's
        # latest revision, which this revision becomes.
        reverts=latest is not None and latest.reverts,
        is_partial=bool(source),  # the command restores one stack, not the whole source
        mixtures=(correction.mixture,),
        reinstates=True,
    )
    applied = restore_stacks(draft, dirty, command)
    record_revert(draft, release.stack, applied.revision, correction.revert)


def _services_to_reinstate(
    view: View, old_stack: StackManifest, new_stack: StackManifest, not_started: Set[str], displaced: Set[str]
) -> set[str]:
    """Return the keys of the services that return to their state in the failed release, `new_stack`.

    These are the `not_started` services, their possible successors under another name, their displaced dependencies that may
    change, and any dependencies that exist only in `new_stack`.
    """
    keys = set(not_started)
    # Suppose that the failed release renamed `web` to `app`. The revert has displaced `app`, but the service that doesn't start
    # is `web`. Renames aren't recorded, so all displaced services that the revert has removed come back.
    # `reinstatement_times` reports a service that isn't displaced only if the failed release lacks the service, like `web`.
    possibly_renamed = not_started - displaced
    if possibly_renamed:
        old_keys = {service.name for service in old_stack.services}
        removed_by_revert = displaced - old_keys
        keys |= removed_by_revert
    for key in not_started:
        service = view.service_named(f"{old_stack.name}_{key}")
        if service is None:
            continue
        for dependency in reachable(service, partial(dependencies_of, view)):
            dependency_key = dependency.name.removeprefix(f"{old_stack.name}_")
            if dependency_key in displaced and _may_change_dependency(view, service, dependency):
                keys.add(dependency_key)
    return keys | missing_dependencies(new_stack, keys, old_stack)


def _may_change_dependency(view: View, service: Service, dependency: Service) -> bool:
    """Return True if `service` serves the site's visitors, or `dependency` doesn't.

    Reinstating a background worker must not change a dependency on which visitors rely.
    """
    if has_lost_comparison(service) and ServiceData.of(view, dependency, spec_of(view, dependency.spec)).exclusive:
        return False  # its old version has been running on that data
    return serves_visitors(view, service) or not serves_visitors(view, dependency)


def _mix_versions(view: View, old_stack: StackManifest, new_stack: StackManifest, reinstated: Set[str]) -> StackManifest:
    """Return the old stack with the new versions of the `reinstated` services. Other services keep their manual changes."""
    definitions = []
    for definition in old_stack.services:
        if definition.name in reinstated:
            continue
        service = view.service_named(f"{old_stack.name}_{definition.name}")
        if service is not None:
            definition = with_manual_changes(view, service, definition)
        definitions.append(definition)
    definitions.extend(definition for definition in new_stack.services if definition.name in reinstated)
    return mix_stacks(old_stack, new_stack, sorted(definitions, key=lambda definition: definition.name))
