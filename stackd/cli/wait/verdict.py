"""The expectation of a waiting command, and the progress line of each service. No I/O."""

from __future__ import annotations

import enum
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from stackd.api.views import EventView, ProblemView, ServiceView
from stackd.base.formatting import describe_principal

_BAR_WIDTH = 10
_REPEATED_STATE = re.compile(r"^(update|rollback) in progress([:;] |$)")


class RolloutResult(enum.Enum):
    """The result of a rollout, for one service or for all of them."""

    WAITING = "waiting"
    CONVERGED = "converged"
    SUPERSEDED = "superseded"
    ROLLED_BACK = "rolled-back"
    FAILED = "failed"


FAILURES = (RolloutResult.FAILED, RolloutResult.ROLLED_BACK)


@dataclass(frozen=True, slots=True)
class RolloutExpectation:
    """The outcome that a CLI command waits for after changing services: `services` must converge and `gone` must be removed.
    Both hold full names, as in STACK_SERVICE.

    `earlier_rollouts` has the start time of each service's rollout before the command, so that an old canary isn't mistaken for
    that of the new change. `earlier_refusals` does the same for tasks that a node rejected. `submissions` has the
    `spec_version` that the change gave each service; a higher version means that another change superseded it.

    `revisions` has the IDs of the deployments whose stored results decide. Without any, the services' outcomes do.
    `fails_fast` ends the wait when a service keeps crashing. With `needs_all`, the services of stacks that the revisions
    didn't change must converge too. `undone` has the services that a rollback had returned to an earlier version before the
    wait began.

    After a failure, the command also waits for the ending of `deployments`, and of `commits`, which are given by source.
    """

    services: tuple[str, ...]
    gone: tuple[str, ...] = ()
    earlier_rollouts: Mapping[str, str | None] = field(default_factory=dict)
    earlier_refusals: Mapping[str, str | None] = field(default_factory=dict)
    submissions: Mapping[str, int] = field(default_factory=dict)
    revisions: tuple[str, ...] = ()
    fails_fast: bool = False
    repeats_failure: bool = False
    needs_all: bool = False
    undone: frozenset[str] = frozenset()
    deployments: tuple[str, ...] = ()
    commits: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ServiceVerdict:
    """The rollout result of one service, with its reason. `problem` is the manager's diagnosis, if any. A service that
    `is_undone` has converged, but not on the version that its source has. One that `is_starting` needs no advice yet.
    """

    name: str
    result: RolloutResult
    reason: str = ""
    problem: ProblemView | None = None
    is_undone: bool = False
    is_starting: bool = False


def without_superseded(evaluated: Iterable[ServiceVerdict]) -> tuple[ServiceVerdict, ...]:
    """Leave out the services that were changed again, for a wait in which a revert has done that."""
    return tuple(verdict for verdict in evaluated if verdict.result is not RolloutResult.SUPERSEDED)


def rollouts_of(services: Iterable[ServiceView]) -> dict[str, str | None]:
    """Return the start time of each service's latest rollout, by service name. Commands record this before a change, so that an
    earlier canary isn't mistaken for that of the change.
    """
    return {service.name: service.rollout.started_at for service in services if service.rollout}


def refusals_of(services: Iterable[ServiceView]) -> dict[str, str | None]:
    """Return the time at which a node last rejected a task of each service, by service name. Commands record this before a
    change, so that an earlier rejection isn't blamed on that change.
    """
    return {service.name: service.refused.at for service in services if service.refused}


def latest_change(name: str, events: Iterable[EventView]) -> str:
    """Describe the latest change to a service and who made it, from audit `events` in order. Return "" if there is no such
    event.
    """
    ours = [one for one in events if one.subject == name or (one.kind == "stack.removed" and name.startswith(f"{one.stack}_"))]
    return f"by {describe_principal(ours[-1].principal)}: {ours[-1].message}" if ours else ""


def converged_verdict(service: ServiceView, expectation: RolloutExpectation) -> ServiceVerdict:
    """Describe a converged service, with the result of its canary if the awaited update had one."""
    if service.name in expectation.undone:
        return ServiceVerdict(service.name, RolloutResult.CONVERGED, is_undone=True)
    rollout = service.rollout
    if rollout is None or rollout.canary is None or expectation.earlier_rollouts.get(service.name) == rollout.started_at:
        return ServiceVerdict(service.name, RolloutResult.CONVERGED)
    return ServiceVerdict(service.name, RolloutResult.CONVERGED, rollout.canary.result)


def waiting_verdict(service: ServiceView) -> ServiceVerdict:
    """Describe a service that has no result yet, with instructions if its canary waits for a decision."""
    if (problem := service.problem) is not None and problem.kind == "canary":
        return ServiceVerdict(service.name, RolloutResult.WAITING, f"{service.message}\n  {problem.why}\n  {problem.next}")
    return ServiceVerdict(service.name, RolloutResult.WAITING, service.message, is_starting=service.is_starting)


def canary_phase(service: ServiceView) -> str:
    """Return the phase of a canary whose time and request counts are the service's message, or ""."""
    canary = service.rollout.canary if service.rollout and service.health == "progressing" else None
    return canary.phase if canary is not None and canary.phase in ("observing", "waiting") else ""


def progress_lines(evaluated: Iterable[ServiceVerdict], services: Iterable[ServiceView]) -> dict[str, str]:
    """Return an aligned progress line for each service, with its name, progress bar, counts and state."""
    listed = tuple(evaluated)
    present = {service.name: service for service in services}
    width = max((len(verdict.name) for verdict in listed), default=0)
    return {verdict.name: f"{verdict.name.ljust(width)}  {_progress(verdict, present.get(verdict.name))}" for verdict in listed}


def _progress(verdict: ServiceVerdict, service: ServiceView | None) -> str:
    if service is not None and service.stopped and verdict.result is RolloutResult.FAILED:
        return service.message
    if service is None or service.stopped:
        return verdict.reason or verdict.result.value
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


def _state_text(verdict: ServiceVerdict, service: ServiceView) -> str:
    if verdict.result is RolloutResult.WAITING:
        state = service.rollout.state.replace("_", " ") if service.rollout and not service.rollout.completed_at else ""
        if canary_phase(service):
            return verdict.reason
        if service.watched_seconds:
            live = "back" if state.startswith("rollback") else "now live"
            return f"{state}  {live}, and watched for {service.watched_seconds} s more"
        return "  ".join(filter(None, (state, _REPEATED_STATE.sub("", verdict.reason))))
    word = "rolled back" if verdict.is_undone else verdict.result.value.replace("-", " ")
    return f"{word}: {verdict.reason}" if verdict.reason else word
