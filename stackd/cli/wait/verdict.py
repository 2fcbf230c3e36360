"""Determines the result of a rollout from service snapshots. No I/O.

A rollout that was paused or rolled back never counts as a success, even if its tasks are running.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from stackd.api.views import EventView, ProblemView, ServiceView

_BAR_WIDTH = 10


class Standing(enum.Enum):
    """The result of a rollout, for one service or for all of them."""

    WAITING = "waiting"
    CONVERGED = "converged"
    SUPERSEDED = "superseded"
    ROLLED_BACK = "rolled-back"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class Expectation:
    """The outcome that a command waits for: `services` must converge and `gone` must be removed. Both hold scoped service
    names.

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
    standing: Standing
    reason: str = ""
    problem: ProblemView | None = None


def rollouts_of(services: Iterable[ServiceView]) -> dict[str, str | None]:
    """Return the start time of each service's current rollout, for `Expectation.earlier_rollouts`."""
    return {service.name: service.rollout.started_at for service in services if service.rollout}


def refusals_of(services: Iterable[ServiceView]) -> dict[str, str | None]:
    """Return the time of each service's last rejected task, for `Expectation.earlier_refusals`."""
    return {service.name: service.refused.at for service in services if service.refused}


def verdicts(services: Iterable[ServiceView], expectation: Expectation) -> tuple[Verdict, ...]:
    """Return a verdict for each awaited service, in the order of `expectation`."""
    present = {service.name: service for service in services}
    waited = [_with_problem(_judge(name, present.get(name), expectation), present.get(name)) for name in expectation.services]
    leaving = [_judge_leaving(name, present.get(name)) for name in expectation.gone]
    return (*waited, *leaving)


def outcome(judged: Iterable[Verdict]) -> Standing:
    """Combine verdicts into an overall result: WAITING while any service is waiting, otherwise the worst result."""
    standings = {verdict.standing for verdict in judged}
    for standing in (Standing.WAITING, Standing.FAILED, Standing.ROLLED_BACK, Standing.SUPERSEDED):
        if standing in standings:
            return standing
    return Standing.CONVERGED


def _with_problem(verdict: Verdict, service: ServiceView | None) -> Verdict:
    return replace(verdict, problem=service.problem if service else None)


def _judge_leaving(name: str, service: ServiceView | None) -> Verdict:
    if service is None:
        return Verdict(name, Standing.CONVERGED, "removed")
    return Verdict(name, Standing.WAITING, "being removed")


_NOT_YET = Standing.WAITING, "not created yet"
_REMOVED = Standing.SUPERSEDED, "removed during the rollout"
_CHANGED = Standing.SUPERSEDED, "changed again before it converged"


def latest_change(name: str, events: Iterable[EventView]) -> str:
    """Describe the latest change to a service and who made it, from audit `events` in order. Return "" if there is no such
    event.
    """
    ours = [one for one in events if one.subject == name or (one.kind == "stack.removed" and name.startswith(f"{one.stack}_"))]
    return f"by {ours[-1].principal}: {ours[-1].message}" if ours else ""


def _judge(name: str, service: ServiceView | None, expectation: Expectation) -> Verdict:
    submission = expectation.submissions.get(name)
    if service is None:
        return Verdict(name, *(_NOT_YET if submission is None else _REMOVED))
    if submission is not None and service.spec_version > submission:
        return Verdict(name, *_CHANGED)
    if service.frozen:
        return Verdict(name, Standing.FAILED, f"frozen: {service.frozen}")
    if (ended := _judge_rollout(service, expectation)) is not None:
        return ended
    if service.converged:
        return Verdict(name, Standing.CONVERGED)
    if service.health == "failed":
        return Verdict(name, Standing.FAILED, service.message or "failed")
    if service.refused and service.refused.at != expectation.earlier_refusals.get(name):
        return Verdict(name, Standing.FAILED, service.refused.reason)
    return Verdict(name, Standing.WAITING, service.message)


def _judge_rollout(service: ServiceView, expectation: Expectation) -> Verdict | None:
    """Return a verdict if the rollout is paused or was rolled back. Return None if it is in progress, succeeded or predates the
    change.
    """
    rollout = service.rollout
    if rollout is None:
        return None
    if rollout.state in ("paused", "rollback_paused"):
        return Verdict(service.name, Standing.FAILED, rollout.message or "the rollout is paused")
    if rollout.state != "rollback_completed" or expectation.rollback:
        return None
    if expectation.earlier_rollouts.get(service.name) == rollout.started_at:
        return None
    # The result is final whether or not the previous spec is healthy, so there is no reason to keep waiting.
    return Verdict(service.name, Standing.ROLLED_BACK, rollout.message or "rolled back to the previous spec")


def progress_lines(judged: Iterable[Verdict], services: Iterable[ServiceView]) -> dict[str, str]:
    """Return an aligned progress line for each service, with its name, progress bar, counts and state."""
    listed = tuple(judged)
    present = {service.name: service for service in services}
    width = max((len(verdict.name) for verdict in listed), default=0)
    return {verdict.name: f"{verdict.name.ljust(width)}  {_progress(verdict, present.get(verdict.name))}" for verdict in listed}


def _progress(verdict: Verdict, service: ServiceView | None) -> str:
    if service is None:
        return verdict.reason
    word = "completed" if service.iteration else "up to date"
    counts = f"{_bar(service)} {_reached(service)}/{service.replicas} {word}, {service.running} running"
    state = _state_words(verdict, service)
    return f"{counts}  {state}" if state else counts


def _reached(service: ServiceView) -> int:
    """Return the number of tasks that have the new spec or, for a job, have completed."""
    return service.completed if service.iteration else service.updated


def _bar(service: ServiceView) -> str:
    wanted = max(service.replicas, 1)
    filled = _BAR_WIDTH * min(_reached(service), wanted) // wanted if service.replicas else _BAR_WIDTH
    return f"[{'#' * filled}{'-' * (_BAR_WIDTH - filled)}]"


def _state_words(verdict: Verdict, service: ServiceView) -> str:
    if verdict.standing is Standing.WAITING:
        state = service.rollout.state.replace("_", " ") if service.rollout and not service.rollout.completed_at else ""
        return "  ".join(filter(None, (state, verdict.reason)))
    word = verdict.standing.value.replace("-", " ")
    return f"{word}: {verdict.reason}" if verdict.reason else word
