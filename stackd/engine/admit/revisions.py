"""Tracking of each deployment (a revision) until its services have converged or one has failed.

A revision converges when its tasks are running, not when it is accepted. Its result covers only the services that it changed.
Earlier revisions have their own results, and a service that is changed again belongs to the later revision. A revision with no
services left is superseded.
"""

from __future__ import annotations

from collections.abc import Container, Iterable

import msgspec

from stackd.base.ids import ManifestDigest, ServiceId
from stackd.base.records import encode
from stackd.engine.admit.failure_evidence import evidence_of
from stackd.engine.slots.health import FAILED, service_health
from stackd.engine.state.dirty import REVERTING, Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.manifest import StackManifest, manifest_of
from stackd.engine.state.model import Revision, Service
from stackd.engine.state.values import RevisionState, RolloutState
from stackd.engine.state.view import View

REVISIONS_KEPT = 100
"""Maximum number of records in the deployment history. The oldest finished deployments are deleted first."""


def latest_revision(view: View, source: str) -> Revision | None:
    """Return the record of the most recent deployment from a GitOps source, or None."""
    return max(
        (revision for revision in view.revisions.values() if revision.source == source),
        key=lambda revision: (revision.created_at, revision.id),
        default=None,
    )


def last_good_revision(view: View, source: str, *, stack: str = "") -> Revision | None:
    """Return the deployment to revert to: the last one from a GitOps source that converged before the current one, and whose
    stack definitions are still stored.

    For manual deployments, only those that include `stack` count. Repeated reverts go further back in the history.
    """
    own = [row for row in view.revisions.values() if row.source == source and (not stack or stack in row.stacks)]
    latest = max(own, key=lambda row: (row.created_at, row.id), default=None)
    own = [row for row in own if not row.back_from]
    first = min((row.created_at for row in own if latest is not None and row.label == latest.label), default=0)
    good = [row for row in own if row.created_at < first and row.state is RevisionState.CONVERGED and row.manifests]
    return max(good, key=lambda row: (row.created_at, row.id), default=None)


def trim_revisions(draft: Draft) -> None:
    """Shorten the deployment history to REVISIONS_KEPT records by deleting the oldest finished ones that no stack
    references.
    """
    surplus = len(draft.revisions) - REVISIONS_KEPT
    if surplus <= 0:
        return
    named = {stack.revision for stack in draft.stacks.values()}
    over = [row for row in draft.revisions.values() if row.finished_at and row.id not in named]
    over.sort(key=lambda row: (row.created_at, row.id))
    for row in over[:surplus]:
        draft.delete(Revision, row.id)


def keep_manifests(draft: Draft, stacks: Iterable[StackManifest]) -> tuple[ManifestDigest, ...]:
    """Store the stack definitions of a deployment, so that a revert can restore them later, and return their digests.

    If they do not fit into the Raft log entry, none are stored, and the deployment cannot be reverted to.
    """
    manifests = [manifest_of(stack) for stack in stacks]
    new = [manifest for manifest in manifests if manifest.digest not in draft.manifests]
    if not draft.grow(sum(len(encode(manifest)) for manifest in new)):
        return ()
    for manifest in new:
        draft.put(manifest)
    return tuple(manifest.digest for manifest in manifests)


def finish_revisions(draft: Draft, dirty: Dirty) -> None:
    """Mark deployments in progress as finished once their outcome is known. Only those with a service to reconcile are
    checked.
    """
    for revision in sorted(draft.revisions_in(RevisionState.ROLLING), key=lambda row: row.created_at):
        touched = [service for service in revision.services if service in dirty.services]
        if not touched and revision.services:
            continue
        outcome = _outcome(draft, revision, touched, dirty)
        if outcome is not None and outcome[0] is RevisionState.CONVERGED:
            outcome = None if _is_underway(draft, revision) else _outcome(draft, revision, revision.services, Dirty())
        if outcome is not None and outcome[0] is RevisionState.CONVERGED and (why := _superseded_reason(draft, revision)):
            outcome = RevisionState.SUPERSEDED, why
        if outcome is not None:
            _finish(draft, revision, *outcome)
            dirty.garbage = dirty.garbage or not _is_all_new(draft, revision)


def _own_services(view: View, revision: Revision) -> list[Service]:
    """Return the services that a deployment (revision) created or updated and that have not been changed since."""
    rows = (view.services.get(key) for key in revision.services)
    ours = (row for row in rows if row is not None and not row.removing and row.revision == revision.id)
    return [row for row in ours if not row.override or _was_rolled_back(view, row, revision) or _is_rolling_back(view, row)]


def _superseded_reason(view: View, revision: Revision) -> str:
    """Return a message that explains what superseded a deployment, such as a later commit or manual changes. Return "" if the
    deployment changed no service, or if a service still has the version that it deployed.
    """
    if not revision.services or _own_services(view, revision):
        return ""
    rows = [row for key in revision.services if (row := view.services.get(key)) is not None and not row.removing]
    if not rows:
        return "all services of the revision were removed"
    later = [found for row in rows if (found := view.revisions.get(row.revision)) is not None and found.id != revision.id]
    return (
        f"superseded by {max(later, key=lambda one: one.created_at).label}"
        if later
        else "the services of the revision were changed manually"
    )


def _is_all_new(view: View, revision: Revision) -> bool:
    """Return True if a deployment created all its stacks, in which case it replaced nothing that needs garbage collection."""
    stacks = [view.stacks.get(name) for name in revision.stacks]
    return bool(stacks) and all(stack is not None and stack.created_at >= revision.created_at for stack in stacks)


def _is_underway(draft: Draft, revision: Revision) -> bool:
    """Return True if any task of the services that a deployment changed has yet to start. It reads counters instead of scanning
    the tasks.
    """
    return any(draft.ledger.underway.count(service.id) for service in _own_services(draft, revision))


def _outcome(view: View, revision: Revision, services: Container[ServiceId], dirty: Dirty) -> tuple[RevisionState, str] | None:
    """Return the final state of a deployment and a message, judging by `services`, or None while any of them is still
    converging.

    For a service that `dirty` marks for reconciliation, only the marked slots are checked. One failed service fails the whole
    deployment.
    """
    converged = True
    for service in _own_services(view, revision):
        if service.id not in services:
            continue
        health = service_health(view, service, dirty.services.get(service.id))
        if _was_rolled_back(view, service, revision):
            return RevisionState.ROLLED_BACK, f"{service.name}: {_rollout_message(view, service)}"
        if health.health == FAILED and not _is_rolling_back(view, service):
            return RevisionState.FAILED, f"{service.name}: {health.message}"
        converged = converged and health.converged
    return (RevisionState.CONVERGED, "all services have converged") if converged else None


def _was_rolled_back(view: View, service: Service, revision: Revision) -> bool:
    rollout = view.rollouts.get(service.id)
    if rollout is None or service.next is not None:
        return False  # a pending version has not been tried yet
    return rollout.state is RolloutState.ROLLBACK_COMPLETED and rollout.started_at >= revision.created_at


def _is_rolling_back(view: View, service: Service) -> bool:
    rollout = view.rollouts.get(service.id)
    return rollout is not None and rollout.state is RolloutState.ROLLBACK_STARTED


def _rollout_message(view: View, service: Service) -> str:
    rollout = view.rollouts.get(service.id)
    return rollout.message if rollout is not None else ""


def _finish(draft: Draft, revision: Revision, state: RevisionState, message: str) -> None:
    is_bad = state in (RevisionState.FAILED, RevisionState.ROLLED_BACK)
    evidence = evidence_of(draft, revision) if is_bad else ()
    draft.put(msgspec.structs.replace(revision, state=state, message=message, finished_at=draft.now, evidence=evidence))
    if revision.reverts and is_bad:
        draft.more[REVERTING] = None
    stack = revision.stacks[0] if len(revision.stacks) == 1 else ""
    draft.event(f"revision.{state}", revision.label, message, stack=stack, principal=revision.principal, revision=revision.id)
