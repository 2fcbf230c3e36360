"""Collects the errors and warnings of a stack file, so that one pass reports them all.

Problems are sorted in file order. An error in an anchored node is reported once, however many aliases use it. A structural
error leaves no usable document. A semantic error leaves a document that can be shown but not deployed.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from dataclasses import replace

from stackd.base.errors import Position, Problem, SpecErrors, StackdError
from stackd.spec.hazards import Hazard

MAX_SHOWN = 50
"""Maximum number of errors shown. A final line says how many were omitted."""

MAX_KEPT = 2000
"""Maximum number of problems stored, so that a large file full of errors cannot exhaust memory."""

MAX_SEARCHED = 200
"""Number of problems after which no more hints are searched for. A search is slow, and few of those problems are shown."""

MAX_REMEDIES = 3
"""The remedy that fits best, and two others."""

_LIMITS = ("spec.limit.depth", "spec.limit.files", "spec.limit.values")

_LOOKALIKE = "spec.text.lookalike"
"""Code of the warning about a lookalike Unicode character. The warning is dropped if an error at the same position already
explains the character.
"""


class Problems:
    """A collector for the errors and warnings found while loading a stack."""

    def __init__(self) -> None:
        self.hazards: list[Hazard] = []
        """The hazards of keys. Each has a warning too, for the commands that don't reach the gate."""
        self.assigned_hazards: dict[tuple[str, str], tuple[Hazard, ...]] = {}
        """The hazards of the lines of env files, by name and value. They count only where such a value reaches the stack."""
        self._kept: dict[object, Problem] = {}
        self._semantic: set[object] = set()
        self._left_out = 0

    def error(
        self,
        code: str,
        message: str,
        position: Position | None = None,
        hint: str | None = None,
        *,
        key: str = "",
        subject: str = "",
    ) -> None:
        """Record an error in the structure of a stack file, such as a value that cannot be parsed. After such an error the
        stack can be neither deployed nor printed.
        """
        self._add(Problem(code, message, position, hint, key=key, subject=subject))

    def meaning_error(
        self,
        code: str,
        message: str,
        position: Position | None = None,
        hint: str | None = None,
        *,
        key: str = "",
        subject: str = "",
    ) -> None:
        """Record an error for a stack file value that parses but is not allowed. After such an error the stack can still be
        printed, but not deployed.
        """
        identity = self._add(Problem(code, message, position, hint, key=key, subject=subject))
        if identity is not None:
            self._semantic.add(identity)

    def warning(
        self,
        code: str,
        message: str,
        position: Position | None = None,
        hint: str | None = None,
        *,
        key: str = "",
        subject: str = "",
    ) -> None:
        self._add(Problem(code, message, position, hint, severity="warning", key=key, subject=subject))

    def add(self, problem: Problem) -> None:
        """Record a problem that was found elsewhere."""
        self._add(problem)

    def caught(self, error: StackdError, position: Position | None) -> None:
        """Add an error raised by a value parser, using `position` if the error has none."""
        self.error(error.code, error.message, error.position or position, error.hint)

    def extend_hints(self, codes: Container[str], advice: str, subject: str | None = None, *, first: bool = False) -> None:
        """Add `advice` to the hints of the problems so far that have one of these codes, and this `subject` if given."""
        for identity, problem in self._kept.items():
            if problem.code in codes and subject in (None, problem.subject):
                parts = (advice, problem.hint) if first else (problem.hint, advice)
                self._kept[identity] = replace(problem, hint="; ".join(filter(None, parts)))

    def lead_hints(self, codes: Container[str], advice: str, in_place_of: str) -> None:
        """Begin the hints of the problems with these codes with `advice`, and drop the vaguer remedy that it replaces."""
        for identity, problem in self._kept.items():
            if problem.code in codes:
                remedies = problem.hint.split("; ") if problem.hint else []
                if in_place_of in remedies:
                    remedies[remedies.index(in_place_of)] = advice
                else:
                    remedies.insert(0, advice)
                self._kept[identity] = replace(problem, hint="; ".join(remedies[:MAX_REMEDIES]))

    def explain_first_hint(self, codes: Container[str], subject: str, cause: str) -> None:
        """Add a likely `cause` to the first remedy of the problems with one of these codes and this `subject`."""
        for identity, problem in self._kept.items():
            if problem.code in codes and problem.subject == subject:
                self._kept[identity] = replace(problem, hint=f"{cause}, so {problem.hint}" if problem.hint else cause)

    def _add(self, problem: Problem) -> object | None:
        """Record an error or warning and return its deduplication key, or None if it is a duplicate or too many are stored."""
        place = problem.position
        identity = (
            (problem.code, place.file, place.line, place.column) if place and place.line else (problem.code, problem.message)
        )
        if identity in self._kept:
            return None
        if len(self._kept) >= MAX_KEPT:
            self._left_out += 1
            return None
        self._kept[identity] = problem
        return identity

    @property
    def codes(self) -> frozenset[str]:
        """Return the codes of all errors so far."""
        return frozenset(problem.code for problem in self._kept.values() if problem.severity == "error")

    @property
    def wants_hints(self) -> bool:
        return len(self._kept) < MAX_SEARCHED

    @property
    def exceeds_limit(self) -> bool:
        """Return True if a limit has cut the stack short, or if there are more errors than can be stored."""
        codes = self.codes
        return not codes.isdisjoint(_LIMITS) or bool(codes and self._left_out)

    @property
    def form_is_wrong(self) -> bool:
        """Return True if part of the stack file could not be parsed, so that the parsed stack may be incomplete."""
        structural = (problem for identity, problem in self._kept.items() if identity not in self._semantic)
        return any(problem.severity == "error" for problem in structural)

    def errors(self) -> tuple[Problem, ...]:
        return in_file_order(problem for problem in self._kept.values() if problem.severity == "error")

    def warnings(self) -> tuple[Problem, ...]:
        return in_file_order(problem for problem in self._kept.values() if problem.severity == "warning")

    def raise_errors(self, *, with_warnings: bool = False) -> None:
        """Raise SpecErrors with the first MAX_SHOWN errors, if there are any."""
        errors = (problem for problem in self._kept.values() if problem.severity == "error")
        self._raise(errors, self.warnings() if with_warnings else ())

    def raise_form_errors(self) -> None:
        """Raise SpecErrors if part of the stack file could not be parsed. Errors about values that parse but are not allowed
        are ignored.
        """
        structural = (problem for identity, problem in self._kept.items() if identity not in self._semantic)
        self._raise(problem for problem in structural if problem.severity == "error")

    def _raise(self, found: Iterable[Problem], warnings: Iterable[Problem] = ()) -> None:
        errors = in_file_order(found)
        if not errors:
            return
        omitted = len(errors) - MAX_SHOWN + self._left_out
        errors = tuple(_with_cause(problem) for problem in errors[:MAX_SHOWN])
        if omitted > 0:
            last = errors[-1].position
            place = last and replace(last, text="")
            errors = (*errors, Problem("spec.more", f"{omitted} more errors are not shown", place))
        positions = {_sort_key(problem) for problem in errors}
        raise SpecErrors(errors, (each for each in warnings if each.code != _LOOKALIKE or _sort_key(each) not in positions))


def _with_cause(problem: Problem) -> Problem:
    """Return a stack file error with an extra hint if the text that it points to contains an invisible or lookalike Unicode
    character, which is the likely cause.
    """
    place = problem.position
    if place is None or place.text.isascii():
        return problem
    from stackd.spec.diagnostics import lookalikes  # imported lazily: most files are ASCII

    marked = place.text[place.column - 1 : place.column - 1 + place.length]
    at = lookalikes.find_in_syntax(marked)
    if at is None or (problem.hint and "(U+" in problem.hint):
        return problem
    cause = lookalikes.hint_for(marked, at)
    return replace(problem, hint=f"{cause} ({problem.hint})" if problem.hint else cause)


def in_file_order(problems: Iterable[Problem]) -> tuple[Problem, ...]:
    """Sort problems by file, line and column. Problems without a position come last."""
    return tuple(sorted(problems, key=_sort_key))


def _sort_key(problem: Problem) -> tuple[str, int, int]:
    position = problem.position
    return (position.file, position.line, position.column) if position else ("\U0010ffff", 0, 0)
