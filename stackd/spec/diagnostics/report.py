"""Formats stack file problems as plain text or JSON. Coloring is left to the caller.

stacks/shop/stack.yaml:6:7: error[spec.key.unknown]: unknown key "replcas" under services.web.deploy
   6 |       replcas: 3
     |       ^^^^^^^  did you mean "replicas"?
"""

from __future__ import annotations

import unicodedata
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace

from stackd.base.errors import Position, Problem
from stackd.spec.diagnostics.repeats import MAX_PLACES, fold_repeats

_NUMBER_WIDTH = 4
_WINDOW = 120
"""Number of characters of a long line to show around the error position."""

_GIVEN_ONCE = ("spec.environment.secret", "spec.variable.unset")
"""The codes whose hint is the same for each variable. Their `subject` is its name."""


def format_problems(problems: Iterable[Problem]) -> str:
    """Format a stack file's errors and warnings as text, without a trailing newline."""
    return "\n".join(format_problem(problem) for problem in problems)


def format_summarized(problems: Iterable[Problem]) -> str:
    """Format problems like `format_problems`, but give each cause one message, and sum up several harmless warnings in one
    line, so that they don't hide others.
    """
    problems = tuple(problems)
    harmless = [one for one in problems if _is_harmless(one)]
    if len(harmless) < 2:
        return format_problems(fold_repeats(problems))
    keys = Counter(_subject(one) for one in harmless)
    listed = ", ".join(name if number == 1 else f"{name} ({number})" for name, number in keys.most_common())
    line = f"warning[spec.key.ignored]: {len(harmless)} settings have no effect: {listed}; `stackd validate --all` shows where"
    others = fold_repeats(one for one in problems if not _is_harmless(one))
    return "\n".join((*map(format_problem, others), line))


def select_for_deployment(warnings: Iterable[Problem]) -> list[Problem]:
    """Return the warnings that are worth repeating at each deployment. `stackd validate` shows all.

    Those that need no action are left out, and advice that a file gets for several values is given once.
    """
    groups: dict[object, list[Problem]] = {}
    for warning in filter(_needs_action, warnings):
        if warning.code in _GIVEN_ONCE and warning.position is not None:
            groups.setdefault((warning.code, warning.position.file), []).append(warning)
        else:
            groups[warning] = [warning]
    return [_folded(first, others) for first, *others in groups.values()]


def _needs_action(warning: Problem) -> bool:
    return warning.code != "spec.reference.unused"


def _folded(first: Problem, others: Sequence[Problem]) -> Problem:
    names = dict.fromkeys(other.subject for other in others if other.subject != first.subject)
    if not names:
        return first
    listed = ", ".join(list(names)[: MAX_PLACES - 1])
    if len(names) >= MAX_PLACES:
        listed += f" and {len(names) - MAX_PLACES + 1} more"
    return replace(first, message=f"{first.message} (also {listed})")


def _is_harmless(problem: Problem) -> bool:
    is_mount_option = problem.code == "spec.value.ignored" and ".volumes." in problem.key
    return is_mount_option or problem.code in ("spec.key.ignored", "spec.reference.unused")


def _subject(problem: Problem) -> str:
    if problem.code == "spec.key.ignored":
        return problem.key.rpartition(".")[2]
    return "unused definitions" if problem.code == "spec.reference.unused" else "mount options"


def format_problem(problem: Problem) -> str:
    """Format one problem: its position and message, the underlined source line, and the hint."""
    where = f"{problem.position}: " if problem.position else ""
    lines = [f"{where}{problem.severity}[{problem.code}]: {problem.message}"]
    position = problem.position
    if position and position.line and position.text.strip():
        lines += _excerpt(position, problem.hint)
    elif problem.hint:
        lines.append(f"{' ' * _NUMBER_WIDTH} = {problem.hint}")
    return "\n".join(lines)


def problem_record(problem: Problem) -> dict[str, str | int]:
    """Convert a stack file error or warning to a dict for JSON output. Missing fields are "" or 0."""
    position = problem.position or Position(file="")
    return {
        "file": position.file,
        "line": position.line,
        "column": position.column,
        "length": position.length,
        "severity": problem.severity,
        "code": problem.code,
        "message": problem.message,
        "hint": problem.hint or "",
        "text": position.text,
    }


def _excerpt(position: Position, hint: str | None) -> list[str]:
    text, column = _window(position)
    length = max(1, min(position.length, len(text) - column + 1))
    margin = "".join(_blank(character) for character in text[: column - 1])
    marks = "^" * max(1, sum(_width(character) for character in text[column - 1 : column - 1 + length]))
    underline = f"{margin}{marks}" + (f"  {hint}" if hint else "")
    return [
        f"{position.line:>{_NUMBER_WIDTH}} | {text}",
        f"{' ' * _NUMBER_WIDTH} | {underline}",
    ]


def _window(position: Position) -> tuple[str, int]:
    """Return the part of the source line to show, and the one-based error column in it. Long lines are cropped."""
    text, column = position.text, position.column
    if len(text) <= _WINDOW:
        return text, min(column, len(text) + 1)
    start = max(0, min(column - _WINDOW // 2, len(text) - _WINDOW))
    return text[start : start + _WINDOW], min(column - start, _WINDOW + 1)


def _blank(character: str) -> str:
    """Return whitespace as wide as `character`, to align the underline: a tab for a tab, two spaces for a wide character."""
    return "\t" if character == "\t" else " " * _width(character)


def _width(character: str) -> int:
    if unicodedata.combining(character):
        return 0
    return 2 if unicodedata.east_asian_width(character) in "WF" else 1
