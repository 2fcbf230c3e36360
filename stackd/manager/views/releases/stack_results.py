"""The result of the definition that a commit gave to one stack, read from that stack's releases. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from stackd.api.control.commits import CommitState
from stackd.api.control.revisions import CommitBuildView
from stackd.base.time import Instant
from stackd.engine.outcome.revert_extent import Extents
from stackd.engine.outcome.revision_results import release_result
from stackd.engine.outcome.service_outcomes import outcome_of
from stackd.engine.state.model import Revision, Service
from stackd.engine.state.model.outcomes import OutcomeState
from stackd.engine.state.model.releases import Release
from stackd.engine.state.releases.expired import history_around
from stackd.engine.state.values import FailureEvidence, RevisionState
from stackd.engine.state.values.canary import CanaryPhase
from stackd.engine.state.view import View
from stackd.manager.views.releases.later_images import kept_image_problems


class Finding(NamedTuple):
    """The state of a commit, or of its part in one stack. `services` are those that haven't converged. `release` is the
    one that has failed or was rolled back, and `ended_at` is when.
    """

    state: CommitState
    message: str
    evidence: tuple[FailureEvidence, ...] = ()
    services: tuple[str, ...] = ()
    release: Release | None = None
    ended_at: Instant = Instant(0)
    failed_build: CommitBuildView | None = None


CONVERGED = Finding(CommitState.CONVERGED, "all services have converged")
OVERTAKEN = Finding(CommitState.SUPERSEDED, "superseded by a newer commit")

_WORST_FIRST = (
    CommitState.ROLLED_BACK,
    CommitState.FAILED,
    CommitState.ROLLING,
    CommitState.PAUSED,
    CommitState.REFUSED,
    CommitState.PENDING,
    CommitState.BLOCKED,
    CommitState.SUPERSEDED,
    CommitState.CONVERGED,
)


def worst_finding(findings: Iterable[Finding]) -> Finding:
    """Return the finding that decides. Of several stacks that were reverted together, it is the one that had failed."""

    def order(found: Finding) -> tuple[int, bool, bool]:
        has_cause = found.release is not None and found.release.cause is not None
        return _WORST_FIRST.index(found.state), not has_cause, not found.evidence

    return min(findings, key=order)


def stack_result(view: View, stack: str, history: Sequence[Release], revision: Revision, *, as_it_runs: bool) -> Finding:
    """Return the result of the release that a revision's commit asks for. With `as_it_runs`, a release that is still the
    current one must work now, and not only have worked once.
    """
    wanted, rollback = _trace(history, revision)
    if wanted is None and stack in revision.held:
        return _rolled_back(stack)
    if wanted is None or _has_gap_after(history, wanted):
        history = history_around(view, stack, revision) or history
        wanted, rollback = _trace(history, revision)
    if wanted is None:
        return OVERTAKEN
    state, cause = wanted.state, wanted.cause
    if rollback is not None:
        message = _describe_rollback(history, rollback) + (f": {cause.message}" if cause else "")
        return Finding(
            CommitState.ROLLED_BACK, message, release_evidence(view, wanted), release=wanted, ended_at=rollback.created_at
        )
    if as_it_runs and not wanted.replaced_at and state is not RevisionState.ROLLED_BACK:
        present = release_result(view, wanted)
        if not Extents(view).defers(wanted, present.cause):
            state, cause = present.state, present.cause
    if state is RevisionState.CONVERGED:
        return CONVERGED
    if state is RevisionState.SUPERSEDED:
        if wanted.replaced_at:
            return OVERTAKEN
        message = f"{wanted.stack} was changed by hand"
        for problem in kept_image_problems(view, [wanted.stack]):
            message += f"; {problem.why}; {problem.next}"
        return Finding(CommitState.SUPERSEDED, message)
    if state is RevisionState.ROLLING:
        return progress(view, (wanted.stack,))
    failing = (cause.service,) if cause is not None and not wanted.replaced_at else ()
    message = cause.message if cause is not None else f"{wanted.stack} did not converge"
    found = Finding(CommitState(state.value), message, release_evidence(view, wanted), failing, wanted)
    if wanted.has_worked:
        return found  # it has stopped working since, at a time that isn't stored
    return found._replace(ended_at=wanted.finished_at)


def _rolled_back(stack: str) -> Finding:
    return Finding(CommitState.ROLLED_BACK, f"{stack} was rolled back")


def _has_gap_after(history: Sequence[Release], release: Release) -> bool:
    """Return True if a later release, which may have been a rollback, has expired before this one."""
    later = history[history.index(release) + 1 :]
    return len(later) < history[-1].number - release.number


def _describe_rollback(history: Sequence[Release], rollback: Release) -> str:
    """Say where a rollback has led, after the releases that have corrected it."""
    for later in history[history.index(rollback) + 1 :]:
        if not later.not_started:
            break
        rollback = later
    text = f"rolled back to {rollback.label[:8]} in {rollback.stack}"
    if rollback.stayed:
        text += f", except for {', '.join(rollback.stayed)}"
    if rollback.state is RevisionState.FAILED:
        text += " (which failed too)"
    return text


def rollback_of(history: Sequence[Release], release: Release) -> Release | None:
    """Return the rollback that took a stack from `release`, or from one of its successors, to a release before it."""
    origin = release.restores or release.number
    return next((later for later in history if later.number > release.number and 0 < later.restores < origin), None)


def _trace(history: Sequence[Release], revision: Revision) -> tuple[Release | None, Release | None]:
    """Return the latest attempt at the release that a revision's commit asks for, and the rollback that has undone it."""
    before = [one for one in history if one.created_at <= revision.created_at]
    if not before or (before[-1].stack in revision.stacks and 0 < before[-1].replaced_at <= revision.created_at):
        return None, None  # the release of that time was evicted, and an older one says nothing about it
    wanted, rollback = before.pop(), None
    while wanted.restores and wanted.stack in revision.held:
        if not before or before[-1].number != wanted.number - 1:
            return None, None
        wanted = before.pop()
    origin = wanted.restores or wanted.number
    for later in history[history.index(wanted) + 1 :]:
        if (later.manifest, later.label) == (wanted.manifest, wanted.label):
            wanted, rollback = wanted if wanted.has_worked and later.replaced_at else later, None
        elif 0 < later.restores < origin:
            rollback = rollback or later
    return wanted, rollback


def release_evidence(view: View, release: Release) -> tuple[FailureEvidence, ...]:
    revision, manifest = view.revisions.get(release.revision), view.manifests.get(release.manifest)
    if revision is None or manifest is None:
        return ()
    prefixes = tuple(f"{release.stack}_{one.name}." for one in manifest.stack.services)
    return tuple(one for one in revision.evidence if one.task.startswith(prefixes))


def progress(view: View, stacks: Iterable[str]) -> Finding:
    """Describe stacks that are still being deployed."""
    services = [one for stack in stacks for one in view.services_of_stack(stack) if not (one.removing or one.one_off)]
    states = {one.id: outcome_of(view, one).state for one in services}
    unfinished = [one for one in services if states[one.id] is not OutcomeState.CONVERGED]
    active = sorted(_activity(view, one, states[one.id]) for one in unfinished if states[one.id] is not OutcomeState.WAITING)
    is_paused = OutcomeState.PAUSED in states.values() and OutcomeState.ROLLING not in states.values()
    summary = f"{len(services) - len(unfinished)} of {len(services)} services converged"
    state = CommitState.PAUSED if is_paused else CommitState.ROLLING
    return Finding(state, "; ".join((summary, *active[:3])), services=tuple(one.name for one in unfinished))


def _activity(view: View, service: Service, state: OutcomeState) -> str:
    if service.stop is not None:
        return f"{service.name} is stopped until `stackd start {service.name}`"
    canary = rollout.canary if (rollout := view.rollouts.get(service.id)) is not None else None
    if canary is not None and canary.has_tasks:
        return f"canary of {service.name} is {'waiting for a decision' if canary.phase is CanaryPhase.WAITING else 'running'}"
    return f"{'deploying' if state is OutcomeState.ROLLING else f'{state}:'} {service.name}"
