"""The stackd exception hierarchy.

    StackdError            code, message, position, hint, retry
    ├── SpecErrors         all errors found in a set of stack files
    ├── Refused            policy, stale version, needs --yes, does not fit     (exit 3)
    ├── Forbidden          all policy violations in a set of stack files        (exit 3)
    ├── NotFound           the named object doesn't exist
    ├── Unavailable        no daemon, no leader, Docker Engine unreachable      (retry later)
    └── TaskFault          an executor failed on a single task

`code` is a stable, dotted identifier for programs, listed in cli/errors.md. `message` is one sentence for the user, and `hint`
says what to do next. Retry loops look only at `retry`.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable
from dataclasses import dataclass, field

OUTDATED = "apply.outdated"
"""The code of the refusal to replace a commit with its ancestor. It exits with 7, like any change that is superseded."""


class Retry(enum.Enum):
    """Retry policy of an error: never, immediately, or after a delay."""

    NEVER = "never"
    NOW = "now"
    LATER = "later"


@dataclass(frozen=True, slots=True)
class Position:
    """A position in a source file. `line` and `column` start at 1; `length` is the number of characters to underline."""

    file: str
    line: int = 0
    column: int = 0
    length: int = 1
    text: str = ""

    def __str__(self) -> str:
        return f"{self.file}:{self.line}:{self.column}" if self.line else self.file


class StackdError(Exception):
    """Base class of all errors that stackd raises deliberately."""

    def __init__(
        self,
        code: str,
        message: str,
        *,
        position: Position | None = None,
        hint: str | None = None,
        retry: Retry = Retry.NEVER,
        subject: str = "",
    ) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.position = position
        self.hint = hint
        self.retry = retry
        self.subject = subject
        """The name of the missing file or variable, for callers that act on it."""

    def __str__(self) -> str:
        location = f"{self.position}: " if self.position else ""
        return f"{location}error[{self.code}]: {self.message}"


@dataclass(frozen=True, slots=True)
class Problem:
    """An error or warning about a stack file. `severity` is "error" or "warning".

    Code that acts on a problem reads these instead of the message: `key` is a path such as `services.web.build`, and `subject`
    is the name of the missing file, variable or image.
    """

    code: str
    message: str
    position: Position | None = None
    hint: str | None = None
    severity: str = "error"
    key: str = field(default="", compare=False)
    subject: str = field(default="", compare=False)
    choices: tuple[str, ...] = field(default=(), compare=False)
    """The alternatives that `hint` joins, if it has several."""
    causes: tuple[Problem, ...] = field(default=(), compare=False)
    """The problems that this one sums up, if there are several."""


class SpecErrors(StackdError):
    """All errors found in one pass over a set of stack files, ordered by position, together with any warnings."""

    def __init__(self, problems: Iterable[Problem], warnings: Iterable[Problem] = ()) -> None:
        self.problems = tuple(problems)
        self.warnings = tuple(warnings)
        first = self.problems[0]
        more = f" (and {len(self.problems) - 1} more)" if len(self.problems) > 1 else ""
        super().__init__(first.code, first.message + more, position=first.position, hint=first.hint)


class Refused(StackdError):
    """The request was understood but rejected. Nothing has changed."""


class Forbidden(SpecErrors, Refused):
    """The stack files are valid, but ask for something that the cluster's security policy does not allow their author to
    use.
    """


class NotFound(StackdError):
    """The named object does not exist."""


class Unavailable(StackdError):
    """A temporary failure. Nothing has changed, and the same request may succeed later."""

    def __init__(self, code: str, message: str, *, hint: str | None = None) -> None:
        super().__init__(code, message, hint=hint, retry=Retry.LATER)


class TaskFault(StackdError):
    """A failure at one step of running a Swarm task on a node, such as pulling its image or starting its container. With
    Retry.LATER, the node's agent repeats the step.
    """


def first_error(errors: BaseExceptionGroup[StackdError]) -> StackdError:
    """Return the error that ended a task group, however deeply it is nested."""
    first = errors.exceptions[0]
    return first_error(first) if isinstance(first, BaseExceptionGroup) else first
