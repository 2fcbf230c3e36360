"""Decides whether a deployment is over, and how it has ended (design/releases). No I/O.

A failure is known before a deployment ends: its other updates go on, and a revert may follow. Waiting commands, commit
statuses, alerts, the history and the dashboard all read the answer from here.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence, Set

from msgspec.structs import replace

from stackd.api.control.commits import CommitState
from stackd.api.control.revisions import UNKNOWN_DECISION, EndingView, Remaining
from stackd.api.views import ServiceResultView
from stackd.engine.outcome.failed_reverts import reinstatement_times
from stackd.engine.outcome.members import judged_stacks
from stackd.engine.outcome.revisions import FAILURES
from stackd.engine.outcome.service_outcomes import outcome_of
from stackd.engine.slots.canary_state import unfinished_canary
from stackd.engine.state.model import Revision, Service
from stackd.engine.state.model.outcomes import OutcomeState
from stackd.engine.state.model.releases import Release, RevertState
from stackd.engine.state.sources.promotion import revisions_of
from stackd.engine.state.values import RevisionState
from stackd.engine.state.values.canary import CanaryPhase
from stackd.engine.state.view import View
from stackd.manager.views.releases.results import deployment_result, refusal_of, rolled_back_by
from stackd.manager.views.releases.service_results import has_deferred_failure, results_of_revision
from stackd.manager.views.releases.stack_results import Finding, progress, rollback_of, worst_finding

_UNFINISHED = (CommitState.ROLLING, CommitState.PAUSED)
_FAILED = (CommitState.FAILED, CommitState.ROLLED_BACK)


def ending_of(
    view: View, state: CommitState, deployments: Sequence[Revision], results: Sequence[ServiceResultView]
) -> EndingView:
    """Return how some `deployments` have ended, or what they still wait for.

    `state` is their result so far, and `results` are their services if one of them has failed.
    """
    if state is CommitState.PENDING or (state is CommitState.ROLLING and not results):
        return EndingView(state=state.value, remaining=Remaining.DEPLOYMENT)
    if state not in _FAILED and not results:
        return EndingView(state=state.value)

    failures = [revision for revision in deployments if revision.state in FAILURES or revision.revert is not None]
    reverts: list[tuple[Revision, Revision]] = []
    if state is CommitState.ROLLED_BACK:  # otherwise they concern other stacks of the same revisions
        reverts = [(failed, revert) for failed in failures for revert in reverts_of(view, failed)]
    remaining = _remaining(view, state, failures, [revert for _, revert in reverts], results)
    decision = _decision(failures)
    if reverts:
        failed, revert = max(reverts, key=lambda pair: pair[1].created_at)
        return EndingView(state=state.value, remaining=remaining, decision=decision, failed=failed.id, revert=revert.id)
    if state is CommitState.ROLLING:  # a service has failed, and the others decide how much is reverted
        state = CommitState.FAILED
    failed_id = failures[-1].id if failures else ""
    return EndingView(state=state.value, remaining=remaining, decision=decision, failed=failed_id)


def _remaining(
    view: View,
    state: CommitState,
    failures: Sequence[Revision],
    reverts: Sequence[Revision],
    results: Sequence[ServiceResultView],
) -> Remaining:
    """Return the first thing that still happens by itself after a failure."""
    updates = {result.update for result in results}
    if "proceeds" in updates:
        return Remaining.UPDATES
    if _decision(failures) == RevertState.DUE or any(_awaits_write_check(view, result.service) for result in results):
        return Remaining.DECISION
    if "returns" in updates or any(_is_returning(view, revert) for revert in reverts):
        return Remaining.REVERT
    if state is CommitState.ROLLING and "waits" not in updates:
        return Remaining.DEPLOYMENT
    return Remaining.NOTHING


def _decision(failures: Sequence[Revision]) -> str:
    """Combine the engine's decisions about reverting some deployments, as in `EndingView.decision`."""
    if any(failed.may_revert and failed.revert is None for failed in failures):
        return UNKNOWN_DECISION
    states = {failed.revert.state for failed in failures if failed.revert is not None}
    return next((state.value for state in RevertState if state in states), "")


def _awaits_write_check(view: View, name: str) -> bool:
    service = view.service_named(name)
    return service is not None and not service.frozen and service.write_check is not None and service.write_check.is_pending


def reverts_of(view: View, failed: Revision) -> list[Revision]:
    """Return the automatic reverts of a deployment, and the revisions that have corrected them by a reinstatement."""
    if failed.revert is None or not failed.revert.revisions:
        return []
    ids = dict.fromkeys(failed.revert.revisions)
    for history in map(view.stored_releases, failed.changed or ()):
        rejected = {release.number for release in history if release.revision == failed.id}
        ids |= {release.revision: None for release in history if release.revert and release.revert.rejected in rejected}
    return list(filter(None, map(view.revisions.get, ids)))


def _is_returning(view: View, revert: Revision) -> bool:
    """Return True if a revert gets its result, or is corrected, without a user's action."""
    if _awaits_reinstatement(view, revert):
        return True
    if revert.state is not RevisionState.ROLLING:
        return False
    services = (service for stack in revert.changed or revert.stacks for service in view.services_of_stack(stack))
    return any(_will_get_result(view, service) for service in services)


def _will_get_result(view: View, service: Service) -> bool:
    if service.stop is not None or service.removing:
        return False
    return outcome_of(view, service).state is OutcomeState.ROLLING and has_deadline(view, service)


def has_deadline(view: View, service: Service) -> bool:
    """Return True if a progress deadline limits a service's change."""
    canary = unfinished_canary(view, service)
    awaits_decision = canary is not None and canary.phase is CanaryPhase.WAITING
    return bool(service.submitted.settings.update.progress_deadline_ns) and not awaits_decision


def may_reinstate(view: View, revision: Revision) -> bool:
    """Return True for a revert whose old version is failing, and may give way to the version that it has replaced."""
    return revision.state in FAILURES and revision.kind.is_rollback and _awaits_reinstatement(view, revision)


def _awaits_reinstatement(view: View, revision: Revision) -> bool:
    current = (release for stack in revision.changed or () for release in view.stored_releases(stack)[-1:])
    return any(reinstatement_times(view, release) for release in current if release.revision == revision.id)


def ending_of_deployments(view: View, deployments: Sequence[Revision], results: Iterable[ServiceResultView]) -> EndingView:
    """Return the ending of revisions by their own results. `results` are the services that the reader asks about."""
    awaited = list(results)
    findings = []
    for revision in deployments:
        found = deployment_result(view, revision)
        if found.state is CommitState.ROLLING:
            found = progress(view, judged_stacks(view, revision) or revision.stacks)
            awaited += results_of_revision(view, revision)  # any of its services may decide about the revert
        if reverts_of(view, revision):
            found = found._replace(state=CommitState.ROLLED_BACK)
        findings.append(found)
    if awaited and not any(found.state in _UNFINISHED for found in findings):
        findings.append(Finding(CommitState.FAILED, "a change by hand has failed"))
    state = worst_finding(findings).state if findings else CommitState.CONVERGED
    return ending_of(view, state, deployments, awaited)


def ending_of_revision(view: View, revision: Revision) -> EndingView:
    if refusal_of(view, revision) is not None:
        return ending_of(view, CommitState.REFUSED, [revision], ())
    ending = ending_of_deployments(view, [revision], results_of_revision(view, revision))
    if rolled_back_by(view, revision):
        return _after_rollback(ending, deployment_result(view, revision).state.value)
    return ending


def ending_of_release(view: View, history: Sequence[Release], release: Release, whole: EndingView | None) -> EndingView:
    """Return a release's ending: the state of that stack alone, and the rest from its deployment's, while that is kept."""
    state = release.state.value
    ending = whole or EndingView(state=state)
    if rollback_of(history, release) is not None:
        return _after_rollback(ending, state)
    if has_deferred_failure(view, release):
        state = CommitState.FAILED.value
    elif release.state is RevisionState.ROLLING:
        state = progress(view, [release.stack]).state.value
    return replace(ending, state=state, earlier_state="")


def _after_rollback(ending: EndingView, result: str) -> EndingView:
    earlier_state = "" if result == CommitState.ROLLED_BACK else result
    return replace(ending, state=CommitState.ROLLED_BACK.value, earlier_state=earlier_state)


def deployments_of_commit(view: View, source: str, commit: str, stacks: Set[str] = frozenset()) -> Iterator[Revision]:
    """Yield a commit's latest attempt for each stack, or for each of `stacks`, oldest first.

    A build or an approval can split a commit into several revisions, and a retry after a revert adds one.
    """
    attempts = [row for row in revisions_of(view, source) if row.label == commit and not row.kind.is_rollback]
    latest = {stack: row.id for row in attempts for stack in (*(row.changed or ()), *(judged_stacks(view, row) or row.stacks))}
    deciding = {latest[stack] for stack in latest if stack in stacks or not stacks}
    return (row for row in attempts if row.id in deciding)
