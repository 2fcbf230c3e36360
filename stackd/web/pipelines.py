"""The gates between a source and its newest commit, from `stackd status`. No I/O."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence

import msgspec

from stackd.api.control.applications import CommitStepView
from stackd.api.views import ProblemView, SourceView, StatusView
from stackd.base.time import SECOND
from stackd.spec.syntax.durations import duration_text
from stackd.web.cards import status_of

_WAITS = ("window", "promotion", "stack-order", "image", "build")
_GATES = ("suspended", "held", "approval", "held-back", "build-failed", "canary", *_WAITS)

GATES_SHOWN = 3
"""Maximum number of gates of one kind. A closed window may keep every stack."""

_STEP_WORDS = {"ok": "done", "progress": "in progress", "decision": "needs a decision", "bad": "failed", "warn": "waiting"}
_UPSTREAM = {"healthy": ("time", "progress"), "rolling": ("upstream", "progress"), "failed": ("upstream", "bad")}
_EMPTY_UNITS = re.compile("(?<=[hm])0[ms]")  # as in "1h0m0s"


class Gate(msgspec.Struct, frozen=True):
    status: str
    text: str


class Way(msgspec.Struct, frozen=True):
    """A commit that is being promoted to a source. `reached` is the index of its present step."""

    commit: str
    steps: tuple[CommitStepView, ...]
    reached: int


class Stage(msgspec.Struct, frozen=True):
    """A source as a stage of a pipeline."""

    standing: str
    gates: tuple[Gate, ...]
    ways: tuple[Way, ...]


def stages_of(status: StatusView) -> dict[str, Stage]:
    problems: defaultdict[str, list[ProblemView]] = defaultdict(list)
    for problem in status.problems or ():
        problems[problem.source].append(problem)
    return {source.name: _stage(source, problems[source.name]) for source in status.sources}


def _stage(source: SourceView, problems: Sequence[ProblemView]) -> Stage:
    standing = source.progress if source.standing == "rolling" and source.progress else source.standing
    arrivals: dict[str, Way] = {}
    if source.after:
        for commit, step, status in _arrivals(source, problems):
            arrivals.setdefault(commit, _way(source, commit, step, status))
    return Stage(standing, tuple(_gates(source, problems)), tuple(arrivals.values()))


def _gates(source: SourceView, problems: Sequence[ProblemView]) -> Iterator[Gate]:
    by_kind: defaultdict[str, list[Gate]] = defaultdict(list)
    for problem in problems:
        if problem.kind in _GATES or (problem.kind == "source" and problem.code):
            by_kind[problem.kind].append(_gate(problem))
    decided = {problem.subject for problem in problems if problem.kind == "canary"}
    by_kind["canary"] += (
        Gate("progress", f"the canary of {name} is running") for name in source.canaries if name not in decided
    )
    for gates in by_kind.values():
        yield from gates[:GATES_SHOWN]
        if len(gates) > GATES_SHOWN:
            yield Gate(gates[-1].status, f"and {len(gates) - GATES_SHOWN} more")


def _gate(problem: ProblemView) -> Gate:
    """Shorten a problem to its summary, unless only its reason says when or how a wait ends."""
    says_enough = problem.kind not in _WAITS or problem.build or (problem.kind == "promotion" and not problem.stack)
    text = problem.what if says_enough else f"{problem.what}: {problem.why}"
    return Gate("idle" if problem.expected else status_of(problem), text)


def _arrivals(source: SourceView, problems: Sequence[ProblemView]) -> Iterator[tuple[str, str, str]]:
    """Yield the commits that are on their way into a source, each with the step that it has reached and that step's status."""
    if source.promotion is not None and source.promotion.commit:
        yield source.promotion.commit, *_UPSTREAM.get(source.promotion.state, ("upstream", "warn"))
    if source.awaits:
        yield source.awaits, "approval", "decision"
    if source.canaries:
        yield source.label, "canary", "decision" if any(problem.kind == "canary" for problem in problems) else "progress"
    if source.state == "rolling":
        yield source.label, "target", "progress"
    if any(wait.reason == "window" for wait in source.waits):
        yield source.seen, "window", "progress"


def _way(source: SourceView, commit: str, present: str, status: str) -> Way:
    names = {"upstream": source.after}
    if source.after_seconds or present == "time":
        period = duration_text(round(source.after_seconds * SECOND))
        names["time"] = f"healthy for {_EMPTY_UNITS.sub('', period)}"
    if source.needs_approval or present == "approval":
        names["approval"] = "approval"
    if present == "window":
        names["window"] = "deployment window"
    if present == "canary":
        names["canary"] = "canary"
    names["target"] = source.name
    reached = list(names).index(present)
    statuses = ["ok"] * reached + [status] + ["idle"] * (len(names) - reached - 1)
    steps = (
        CommitStepView(name=name, status=status, text=_STEP_WORDS.get(status, "to come"))
        for name, status in zip(names.values(), statuses, strict=True)
    )
    return Way(commit, tuple(steps), reached)
