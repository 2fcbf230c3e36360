"""Determines the result of a rollout from service snapshots. No I/O.

A rollout that was paused or rolled back never counts as a success, even if its tasks are running.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from stackd.api.views import EventView, ProblemView, ServiceView
from stackd.base.formatting import describe_principal

_BAR_WIDTH = 10


class RolloutResult(enum.Enum):
    """The result of a rollout, for one service or for all of them."""

    WAITING = "waiting"
    CONVERGED = "converged"
    SUPERSEDED = "superseded"
    ROLLED_BACK = "rolled-back"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class RolloutExpectation:
    """The outcome that a CLI command waits for after changing services: `services` must converge and `gone` must be removed.
    Both hold full names, as in STACK_SERVICE.

    `earlier_rollouts` has the start time of each service's rollout before the command, so that an old rollback isn't mistaken
    for the result of the new change. `earlier_refusals` does the same for tasks that a node rejected. `rollback` is True if the
    command requested a rollback. `submissions` has the `spec_version` that the change gave each service; a higher version means
    that another change superseded it.
    """

    services: tuple[str, ...]
    gone: tuple[str, ...] = ()
    earlier_rollouts: Mapping[str, str | None] = field(default_factory=dict)
    rollback: bool = False
    earlier_refusals: Mapping[str, str | None] = field(default_factory=dict)
    submissions: Mapping[str, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Verdict:
    """The rollout result of one service, with its reason. `problem` is the manager's diagnosis, if any."""

    name: str
    result: RolloutResult
    reason: str = ""
    problem: ProblemView | None = None


def rollouts_of(services: Iterable[ServiceView]) -> dict[str, str | None]:
    """Return the start time of each service's latest rollout, by service name. Commands record this before a change, so that an
    earlier rollback isn't mistaken for the result of that change.
    """
    return {service.name: service.rollout.started_at for service in services if service.rollout}


def refusals_of(services: Iterable[ServiceView]) -> dict[str, str | None]:
    """Return the time at which a node last rejected a task of each service, by service name. Commands record this before a
    change, so that an earlier rejection isn't blamed on that change.
    """
    return {service.name: service.refused.at for service in services if service.refused}


def verdicts(services: Iterable[ServiceView], expectation: RolloutExpectation) -> tuple[Verdict, ...]:
    """Return the current rollout result of each service that the command waits for, in the order of `expectation`."""
    present = {service.name: service for service in services}
    waited = [
        _with_problem(_evaluate_service(name, present.get(name), expectation), present.get(name))
        for name in expectation.services
    ]
    leaving = [_evaluate_removal(name, present.get(name)) for name in expectation.gone]
    return (*_with_failed_dependents(waited, present), *leaving)


def _with_failed_dependents(evaluated: list[Verdict], services: Mapping[str, ServiceView]) -> list[Verdict]:
    """Mark a service's rollout as failed if it depends, directly or indirectly, on a service that has failed. Otherwise the
    command would wait for it until the timeout.
    """
    by_name = {verdict.name: verdict for verdict in evaluated}
    dependents: dict[str, list[str]] = {}
    for service in services.values():
        for name in service.waits_for:
            dependents.setdefault(name, []).append(service.name)
    failed = [verdict.name for verdict in evaluated if verdict.result is RolloutResult.FAILED]
    for name in failed:  # the list grows
        for dependent in filter(None, map(by_name.get, dependents.get(name, ()))):
            if dependent.result is RolloutResult.WAITING:
                by_name[dependent.name] = Verdict(dependent.name, RolloutResult.FAILED, f"waits for {name}, which has failed")
                failed.append(dependent.name)
    return list(by_name.values())


def outcome(evaluated: Iterable[Verdict]) -> RolloutResult:
    """Combine the services' rollout results into one: WAITING while any service is waiting, otherwise the worst result."""
    results = {verdict.result for verdict in evaluated}
    for standing in (RolloutResult.WAITING, RolloutResult.FAILED, RolloutResult.ROLLED_BACK, RolloutResult.SUPERSEDED):
        if standing in results:
            return standing
    return RolloutResult.CONVERGED


def _with_problem(verdict: Verdict, service: ServiceView | None) -> Verdict:
    return replace(verdict, problem=service.problem if service else None)


def _evaluate_removal(name: str, service: ServiceView | None) -> Verdict:
    if service is None:
        return Verdict(name, RolloutResult.CONVERGED, "removed")
    return Verdict(name, RolloutResult.WAITING, "being removed")


_NOT_YET = RolloutResult.WAITING, "not created yet"
_REMOVED = RolloutResult.SUPERSEDED, "removed during the rollout"
_CHANGED = RolloutResult.SUPERSEDED, "changed again before it converged"


def latest_change(name: str, events: Iterable[EventView]) -> str:
    """Describe the latest change to a service and who made it, from audit `events` in order. Return "" if there is no such
    event.
    """
    ours = [one for one in events if one.subject == name or (one.kind == "stack.removed" and name.startswith(f"{one.stack}_"))]
    return f"by {describe_principal(ours[-1].principal)}: {ours[-1].message}" if ours else ""


def _evaluate_service(name: str, service: ServiceView | None, expectation: RolloutExpectation) -> Verdict:
    submission = expectation.submissions.get(name)
    if service is None:
        return Verdict(name, *(_NOT_YET if submission is None else _REMOVED))
    if submission is not None and service.spec_version > submission:
        return Verdict(name, *_CHANGED)
    if service.frozen:
        return Verdict(name, RolloutResult.FAILED, f"frozen: {service.frozen}")
    if (ended := _evaluate_rollout(service, expectation)) is not None:
        return ended
    if service.converged:
        return Verdict(name, RolloutResult.CONVERGED, _canary_result(service, expectation))
    if service.health == "failed":
        return Verdict(name, RolloutResult.FAILED, service.message or "failed")
    if service.refused and service.refused.at != expectation.earlier_refusals.get(name):
        return Verdict(name, RolloutResult.FAILED, service.refused.reason)
    if service.problem is not None and service.problem.kind == "canary":
        return Verdict(name, RolloutResult.WAITING, f"{service.message}\n  {service.problem.why}\n  {service.problem.next}")
    return Verdict(name, RolloutResult.WAITING, service.message)


def _canary_result(service: ServiceView, expectation: RolloutExpectation) -> str:
    """Return the result of the canary test in the update that the command waits for, or "" if the update had no canary."""
    rollout = service.rollout
    if rollout is None or rollout.canary is None or expectation.earlier_rollouts.get(service.name) == rollout.started_at:
        return ""
    return rollout.canary.result


def _evaluate_rollout(service: ServiceView, expectation: RolloutExpectation) -> Verdict | None:
    """Return a failure result if the service's rolling update is paused, or if it was rolled back unexpectedly. Return None if
    the update is still running or succeeded, or if the rollback was requested or predates the change that the CLI is waiting
    for.
    """
    rollout = service.rollout
    if rollout is None:
        return None
    if rollout.state in ("paused", "rollback_paused"):
        return Verdict(service.name, RolloutResult.FAILED, rollout.message or "the rollout is paused")
    if rollout.state != "rollback_completed" or expectation.rollback:
        return None
    if expectation.earlier_rollouts.get(service.name) == rollout.started_at:
        return None
    # The result is final whether or not the previous spec is healthy, so there is no reason to keep waiting.
    return Verdict(service.name, RolloutResult.ROLLED_BACK, rollout.message or "rolled back to the previous spec")


def progress_lines(evaluated: Iterable[Verdict], services: Iterable[ServiceView]) -> dict[str, str]:
    """Return an aligned progress line for each service, with its name, progress bar, counts and state."""
    listed = tuple(evaluated)
    present = {service.name: service for service in services}
    width = max((len(verdict.name) for verdict in listed), default=0)
    return {verdict.name: f"{verdict.name.ljust(width)}  {_progress(verdict, present.get(verdict.name))}" for verdict in listed}


def _progress(verdict: Verdict, service: ServiceView | None) -> str:
    if service is None:
        return verdict.reason
    if service.runs is not None and verdict.result is RolloutResult.CONVERGED:
        by_hand = "a one-off command" if service.runs.one_off_of else "runs by hand"
        return f"runs on the schedule {service.runs.schedule}" if service.runs.schedule else by_hand
    word = "completed" if service.iteration else "up to date"
    counts = f"{_bar(service)} {_reached(service)}/{service.replicas} {word}, {service.running} running"
    state = _state_text(verdict, service)
    return f"{counts}  {state}" if state else counts


def _reached(service: ServiceView) -> int:
    """Return the number of tasks that have the new spec or, for a job, have completed."""
    return service.completed if service.iteration else service.updated


def _bar(service: ServiceView) -> str:
    wanted = max(service.replicas, 1)
    filled = _BAR_WIDTH * min(_reached(service), wanted) // wanted if service.replicas else _BAR_WIDTH
    return f"[{'#' * filled}{'-' * (_BAR_WIDTH - filled)}]"


def _state_text(verdict: Verdict, service: ServiceView) -> str:
    if verdict.result is RolloutResult.WAITING:
        state = service.rollout.state.replace("_", " ") if service.rollout and not service.rollout.completed_at else ""
        if verdict.reason.startswith("canary "):
            return verdict.reason
        return "  ".join(filter(None, (state, verdict.reason)))
    word = verdict.result.value.replace("-", " ")
    return f"{word}: {verdict.reason}" if verdict.reason else word
