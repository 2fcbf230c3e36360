"""The client's own verdicts, for older managers that report no outcome of a service or no result of a commit. No I/O."""

from __future__ import annotations

from collections.abc import Mapping

from stackd.api.control.commits import CommitResultView, CommitState
from stackd.api.views import ServiceView, SourceView
from stackd.base.waiting import AFTER_FAULT
from stackd.cli.wait.verdict import RolloutExpectation, RolloutResult, ServiceVerdict, converged_verdict, waiting_verdict


def infer_verdict(service: ServiceView, expectation: RolloutExpectation) -> ServiceVerdict:
    """Judge a service by its health and its rollout. One that was paused or rolled back never counts as a success."""
    if service.frozen:
        return ServiceVerdict(service.name, RolloutResult.FAILED, f"{AFTER_FAULT}: {service.frozen}")
    if (ended := _evaluate_rollout(service, expectation)) is not None:
        return ended
    if service.converged:
        return converged_verdict(service, expectation)
    if service.health == "failed":
        return ServiceVerdict(service.name, RolloutResult.FAILED, service.message or "failed")
    if service.refused and service.refused.at != expectation.earlier_refusals.get(service.name):
        return ServiceVerdict(service.name, RolloutResult.FAILED, service.refused.reason)
    return waiting_verdict(service)


def _evaluate_rollout(service: ServiceView, expectation: RolloutExpectation) -> ServiceVerdict | None:
    """Return a failure result if the service's rolling update is paused, or if it was rolled back unexpectedly. Return None if
    the update is still running or succeeded, or if the rollback was requested or predates the change that the CLI is waiting
    for.
    """
    rollout = service.rollout
    if rollout is None:
        return None
    if rollout.state in ("paused", "rollback_paused"):
        return ServiceVerdict(service.name, RolloutResult.FAILED, rollout.message or "the rollout is paused")
    if rollout.state != "rollback_completed" or expectation.rollback:
        return None
    if expectation.earlier_rollouts.get(service.name) == rollout.started_at:
        return None
    # The result is final whether or not the previous spec is healthy, so there is no reason to keep waiting.
    return ServiceVerdict(service.name, RolloutResult.ROLLED_BACK, rollout.message or "rolled back to the previous spec")


def with_failed_dependents(evaluated: list[ServiceVerdict], services: Mapping[str, ServiceView]) -> list[ServiceVerdict]:
    """Mark a service's rollout as failed if it depends, directly or indirectly, on a service that has failed. Otherwise the
    command would wait for it until the timeout.
    """
    by_name = {verdict.name: verdict for verdict in evaluated}
    dependents: dict[str, list[str]] = {}
    for service in services.values():
        for name in service.waits_for if service.outcome is None else ():
            dependents.setdefault(name, []).append(service.name)
    failed = [verdict.name for verdict in evaluated if verdict.result is RolloutResult.FAILED]
    for name in failed:  # the list grows
        for dependent in filter(None, map(by_name.get, dependents.get(name, ()))):
            if dependent.result is RolloutResult.WAITING:
                by_name[dependent.name] = ServiceVerdict(
                    dependent.name, RolloutResult.FAILED, f"waits for {name}, which has failed"
                )
                failed.append(dependent.name)
    return list(by_name.values())


def infer_commit_result(source: SourceView) -> CommitResultView:
    """Judge a source's newest commit by the source's state, which is that of an earlier commit after a rollback."""
    if source.hold is not None and source.hold.commit == source.seen:
        return CommitResultView(commit=source.seen, state=CommitState.ROLLED_BACK, message=f"rolled back to {source.label[:8]}")
    state = CommitState(source.state or CommitState.PENDING)
    return CommitResultView(commit=source.label, state=state, message=state.replace("_", " "))
