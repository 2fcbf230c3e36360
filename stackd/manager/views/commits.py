"""The state of a commit, read from the stored results. Commit statuses and `sync --commit` both report this.

A message has no countdown, because it is posted to the forge whenever it changes.
"""

from __future__ import annotations

from stackd.api.control.commits import CommitResultView, CommitState
from stackd.base.time import Instant
from stackd.engine.outcome.revisions import FAILURES
from stackd.engine.outcome.service_outcomes import outcome_of
from stackd.engine.state.canary import CanaryPhase
from stackd.engine.state.model import Revision, Service, Source
from stackd.engine.state.outcomes import OutcomeState
from stackd.engine.state.promotion import promotion_of, revisions_of
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.values import RevisionState, WaitReason
from stackd.engine.state.view import View
from stackd.gitops.broken_stacks import STACKS_SKIPPED
from stackd.manager.views.promotion import promotion_view

UNSUCCESSFUL = (CommitState.REFUSED, CommitState.FAILED, CommitState.ROLLED_BACK)

_NO_FAULT_OF_THE_COMMIT = (
    "source.git.",
    "source.ref.",
    "source.unreadable",
    "source.elsewhere",
    "source.failed",
    "source.suspended",
)

_Result = tuple[CommitState, str]
_OVERTAKEN = CommitState.SUPERSEDED, "superseded by a newer commit"


def commit_result(view: View, source: Source, commit: str, now: Instant) -> CommitResultView:
    """Return a commit's own state in a source. A commit that the source doesn't know counts as superseded."""
    state, message = _result(view, source, commit, now)
    if state is CommitState.PENDING and source.suspension is not None:
        state, message = CommitState.BLOCKED, f"source {source.name} is suspended"
    return CommitResultView(commit=commit, state=state, message=message)


def source_chain(view: View, source: Source) -> list[Source]:
    """Return a source and those that it takes its commits from. The last one follows a branch."""
    upstream = view.sources.get(source.after)
    return [source, *source_chain(view, upstream)] if upstream is not None else [source]


def current_commits(view: View, source: Source) -> tuple[str, ...]:
    """Return the commit that a source runs, and then those that are on their way to it."""
    commits = []
    for one in source_chain(view, source):
        commits += [row.label for row in revisions_of(view, one.name)[-1:]]
        commits += [status.seen] if (status := view.source_statuses.get(one.name)) is not None and status.seen else []
    return tuple(dict.fromkeys(commits))


def _result(view: View, source: Source, commit: str, now: Instant) -> _Result:
    history, status = revisions_of(view, source.name), view.source_statuses.get(source.name)
    own = next((row for row in reversed(history) if row.label == commit), None)
    polled = status if status is not None and status.seen == commit else None
    if own is not None:
        return _rolled_back(history, own) or _deployed(view, source, own, polled)
    if polled is not None:
        if polled.error and not polled.error_code.startswith(_NO_FAULT_OF_THE_COMMIT):
            return CommitState.REFUSED, polled.error
        return _held_back(source, polled) or (CommitState.PENDING, "waiting to be deployed")
    if error := next((one.error for one in (status.passed if status else ()) if one.commit == commit), ""):
        return CommitState.REFUSED, error
    upstream = view.sources.get(source.after)
    return _OVERTAKEN if upstream is None else _unpromoted(view, source, upstream, commit, now)


def _rolled_back(history: list[Revision], own: Revision) -> _Result | None:
    """Return the result of a revision after which the source went back to a commit from before it."""
    later = history[history.index(own) + 1 :]
    newer = {row.label for row in later if not row.back_from}
    back = next((row for row in later if row.back_from and row.label not in newer), None)
    if back is None:
        return None
    return CommitState.ROLLED_BACK, f"rolled back to {back.label[:8]}{f': {own.message}' if own.state in FAILURES else ''}"


def _deployed(view: View, source: Source, own: Revision, polled: SourceStatus | None) -> _Result:
    if own.state in (*FAILURES, RevisionState.SUPERSEDED):
        return CommitState(own.state.value), own.message
    if own.state is not RevisionState.CONVERGED:
        return _progress(view, own)
    if polled is None:
        return _OVERTAKEN if own.left else (CommitState.CONVERGED, own.message)
    if polled.error_code == STACKS_SKIPPED or (own.left and polled.error and not polled.waits):
        return CommitState.REFUSED, polled.error
    is_partial = own.left or polled.waits or polled.held_prune
    return (_held_back(source, polled) if is_partial else None) or (CommitState.CONVERGED, own.message)


def _held_back(source: Source, polled: SourceStatus) -> _Result | None:
    """Return what the newest commit, or a part of it, waits for. An approval counts before the next poll has seen it."""
    is_approved = source.approval is not None and source.approval.commit == polled.seen
    if source.hold is not None and source.hold.commit == polled.seen:
        return CommitState.BLOCKED, "the source is held after a rollback"
    if waits := [one for one in polled.waits if not (is_approved and one.reason is WaitReason.APPROVAL)]:
        state = CommitState.PENDING if any(one.reason is WaitReason.IMAGE for one in waits) else CommitState.BLOCKED
        return state, "; ".join(f"{one.stack or 'the commit'} is waiting for {one.awaited}" for one in waits)
    if polled.waits:
        return CommitState.PENDING, "approved"
    if polled.held_prune:
        return CommitState.BLOCKED, f"the removal of {', '.join(polled.held_prune)} is waiting for approval"
    return None


def _unpromoted(view: View, source: Source, upstream: Source, commit: str, now: Instant) -> _Result:
    if promotion_of(view, source, now).commit == commit:
        return CommitState.PENDING, f"has passed {upstream.name}"
    there = commit_result(view, upstream, commit, now)
    if there.state in UNSUCCESSFUL:
        return there.state, f"not promoted from {upstream.name}: {there.message}"
    if there.state not in (CommitState.CONVERGED, CommitState.SUPERSEDED):
        needs_person = there.state in (CommitState.BLOCKED, CommitState.PAUSED)
        return CommitState.BLOCKED if needs_person else CommitState.PENDING, f"waiting for {upstream.name}: {there.message}"
    trial = promotion_view(view, source, now)
    if trial is None or trial.commit != commit:
        return _OVERTAKEN
    return (
        CommitState.PENDING,
        f"waiting for {upstream.name} to stay healthy until {trial.until}" if trial.until else trial.message,
    )


def _progress(view: View, revision: Revision) -> _Result:
    services = [one for stack in revision.stacks for one in view.services_of_stack(stack) if not (one.removing or one.one_off)]
    states = {one.id: outcome_of(view, one).state for one in services}
    unfinished = [one for one in services if states[one.id] is not OutcomeState.CONVERGED]
    active = sorted(_activity(view, one, states[one.id]) for one in unfinished if states[one.id] is not OutcomeState.WAITING)
    is_paused = OutcomeState.PAUSED in states.values() and OutcomeState.ROLLING not in states.values()
    summary = f"{len(services) - len(unfinished)} of {len(services)} services converged"
    return CommitState.PAUSED if is_paused else CommitState.ROLLING, "; ".join((summary, *active[:3]))


def _activity(view: View, service: Service, state: OutcomeState) -> str:
    if service.stop is not None:
        return f"{service.name} is stopped until `stackd start {service.name}`"
    canary = rollout.canary if (rollout := view.rollouts.get(service.id)) is not None else None
    if canary is not None and canary.has_tasks:
        return f"canary of {service.name} is {'waiting for a decision' if canary.phase is CanaryPhase.WAITING else 'running'}"
    return f"{'deploying' if state is OutcomeState.ROLLING else f'{state}:'} {service.name}"
