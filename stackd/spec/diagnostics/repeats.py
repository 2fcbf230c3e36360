"""Folds the problems that have one cause into one message, for text output. JSON keeps each of them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace

from stackd.base.errors import Problem
from stackd.base.truncation import truncate_middle

MAX_PLACES = 3
"""Number of places that are named for one cause."""

_PLACE_WIDTH = 100


def fold_repeats(problems: Iterable[Problem]) -> list[Problem]:
    """Replace the problems of each cause that has more than MAX_PLACES by one, at the place of the first."""
    problems = tuple(problems)
    by_cause: dict[tuple[str, ...], list[Problem]] = {}
    for problem in problems:
        by_cause.setdefault(_cause_of(problem), []).append(problem)
    shown = []
    for problem in problems:
        alike = by_cause[_cause_of(problem)]
        if len(alike) <= MAX_PLACES or _needs_own_edit(problem):
            shown.append(problem)
        elif problem is alike[0]:
            shown.append(_folded(alike))
    return shown


def _needs_own_edit(problem: Problem) -> bool:
    """Return True for a mistake in a file, such as a malformed port. Its hint is general, and each one must be corrected."""
    return problem.severity == "error" and problem.code.startswith("spec.") and not problem.choices


def _cause_of(problem: Problem) -> tuple[str, ...]:
    """Return what the problems that one line answers have in common. Without a hint, only the message shows that."""
    answer = problem.hint or problem.message
    return problem.severity, problem.code, answer


def _folded(alike: Sequence[Problem]) -> Problem:
    first, *others = alike
    places = "; ".join(_place_of(other, first) for other in others[: MAX_PLACES - 1])
    message = f"{first.message} ({len(alike)} in all: also {places}; and {len(alike) - MAX_PLACES} more)"
    return replace(first, message=message)


def _place_of(problem: Problem, first: Problem) -> str:
    if problem.position == first.position and problem.subject:
        return problem.subject
    if problem.position is not None and problem.position.line and problem.position != first.position:
        return f"{problem.subject} at {problem.position}" if problem.subject else str(problem.position)
    return truncate_middle(problem.message, _PLACE_WIDTH)
