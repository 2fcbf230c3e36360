"""Puts the consequences of a failure under it, for `stackd status`, the dashboard and chat messages. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from stackd.api.views.problems import ACT, ProblemView


class FoldedProblem(NamedTuple):
    """A problem as people read it. It needs action if any of its `consequences` does."""

    problem: ProblemView
    consequences: tuple[ProblemView, ...]


def fold_problems(problems: Sequence[ProblemView]) -> list[FoldedProblem]:
    """Fold each consequence into its failure. It stands alone if the reader doesn't get the failure."""
    described = {problem.failure for problem in problems if not problem.is_consequence}
    consequences: defaultdict[str, list[ProblemView]] = defaultdict(list)
    standing = []
    for problem in problems:
        if problem.is_consequence and problem.failure in described:
            consequences[problem.failure].append(problem)
        else:
            standing.append(problem)
    return [_fold(problem, tuple(consequences[problem.failure])) for problem in standing]


def mark_of(problem: ProblemView) -> str:
    """Return the word with which `stackd status` begins a problem: problem, progress or warning."""
    if problem.build:
        return "progress"
    return "problem" if problem.level == ACT else "warning"


def _fold(problem: ProblemView, consequences: tuple[ProblemView, ...]) -> FoldedProblem:
    if any(consequence.level == ACT for consequence in consequences):
        problem = replace(problem, level=ACT)
    return FoldedProblem(problem, consequences)
