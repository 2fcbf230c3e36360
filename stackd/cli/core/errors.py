"""Error messages and exit codes of the CLI. Every error is reported through this module.

0 done, converged, no difference    1 error         2 `plan --exit-code`: there are changes
3 refused                           4 timeout       5 paused or failed rollout
6 rolled back                       7 superseded    64 usage    130 interrupted
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from stackd.base.errors import OUTDATED, Position, Refused, SpecErrors, StackdError
from stackd.cli.core.width import wrap

if TYPE_CHECKING:
    from stackd.api.control.revisions import EvidenceView
    from stackd.api.views import ProblemView, ServiceResultView

EXIT_CHANGES = 2
EXIT_USAGE = 64
EXIT_INTERRUPTED = 130


class NoSuchCommand(click.UsageError):
    """Raised for an unknown command when there is a hint about what to use instead."""

    def __init__(self, message: str, hint: str) -> None:
        super().__init__(message)
        self.hint = hint


class RolloutError(StackdError):
    """A wait that has ended without convergence. `problems` are those of the services concerned, with their evidence."""

    problems: tuple[ProblemView, ...] = ()
    evidence: tuple[EvidenceView, ...] = ()
    """The failed tasks, as the history has kept them."""
    services: tuple[ServiceResultView, ...] = ()
    """The services of the failed release, with the versions that they run."""
    log_quote: str = ""
    """The end of the log, which was printed already. JSON adds it to the message, because programs read nothing else."""
    is_log_shown: bool = False
    """True if the command has printed the `evidence` while it was written."""
    notes: tuple[str, ...] = ()
    """Further facts beside the hint's one remedy. JSON adds them to the hint."""
    more_about: str = ""
    """The name for which `stackd why` has other remedies."""

    def mark_as_old(self, age: str, retry_command: str) -> None:
        """Note that this command has only found an earlier failure."""
        self.add_note(f"this result is {age}, and nothing was tried again: to do that, run {retry_command}")

    def add_note(self, note: str) -> None:
        if note not in self.full_hint():
            self.notes += (note,)

    def full_hint(self) -> str:
        return "; ".join(filter(None, (self.hint, *self.notes)))


class RolloutTimedOut(RolloutError):
    """Raised when waiting for a rollout times out. The rollout itself continues."""


class RolloutFailed(RolloutError):
    """Raised when a rollout is paused or has failed."""


class RolledBack(RolloutError):
    """Raised when a rollout failed and the service was rolled back to its previous spec."""


class Superseded(RolloutError):
    """Raised when another change to the same service arrives before the rollout converges."""


def exit_code(error: BaseException) -> int:
    """Return the process exit code for an error. All exit codes for errors are defined here."""
    match error:
        case click.exceptions.Exit():
            return error.exit_code
        case click.UsageError():
            return EXIT_USAGE
        case KeyboardInterrupt() | click.Abort():
            return EXIT_INTERRUPTED
        case StackdError() if _is_outdated(error):
            return 7
        case Refused():
            return 3
        case RolloutTimedOut():
            return 4
        case RolloutFailed():
            return 5
        case RolledBack():
            return 6
        case Superseded():
            return 7
        case _:
            return 1


def _is_outdated(error: StackdError) -> bool:
    """Return True if an `apply` was refused because a newer commit has superseded its own."""
    problems = error.problems if isinstance(error, SpecErrors) else ()
    return OUTDATED in (error.code, *(problem.code for problem in problems))


def format_error(error: BaseException, *, as_json: bool) -> str:
    """Format an error for stderr. Return "" for a normal exit or an interruption, which need no message."""
    match error:
        case click.exceptions.Exit() | KeyboardInterrupt() | click.Abort():
            return ""
        case SpecErrors():
            return _as_json(_spec_document(error)) if as_json else _spec_text(error)
        case StackdError():
            return _as_json(_error_document(error)) if as_json else wrap(_error_text(error))
        case click.UsageError():
            hint = error.hint if isinstance(error, NoSuchCommand) else None
            return _as_json(_document("cli.usage", error.format_message(), hint=hint)) if as_json else wrap(_usage_text(error))
        case click.ClickException():
            return _as_json(_document("cli.error", error.format_message())) if as_json else f"error: {error.format_message()}"
        case _:
            return f"error: {error}"


def _error_text(error: StackdError) -> str:
    lines = [str(error)]
    if error.hint:
        lines.append(f"  hint: {error.hint}")
    if isinstance(error, RolloutError):
        lines += (f"  note: {note}" for note in error.notes)
        if error.more_about:
            lines.append(f"  more: `stackd why {error.more_about}`")
    return "\n".join(lines)


def _spec_text(error: SpecErrors) -> str:
    from stackd.spec.diagnostics.repeats import fold_repeats
    from stackd.spec.diagnostics.report import format_problems

    return format_problems(fold_repeats(error.problems))


def _usage_text(error: click.UsageError) -> str:
    if isinstance(error, click.exceptions.NoArgsIsHelpError):
        return error.format_message()
    if isinstance(error, NoSuchCommand):
        return f"error: {error.format_message()}\n  hint: {error.hint}"
    if error.ctx is None:
        return f"error: {error.format_message()}"
    usage = error.ctx.command.get_usage(error.ctx)
    return f"{usage}\n\nerror: {error.format_message()}\n  hint: see `{error.ctx.command_path} --help`"


def _document(code: str, message: str, *, hint: str | None = None, position: Position | None = None) -> dict[str, object]:
    from stackd.api.views import API_VERSION  # lazy import: `--help` needs no views

    document: dict[str, object] = {"apiVersion": API_VERSION, "kind": "Error", "code": code, "message": message}
    document["hint"] = hint or ""
    if position is not None:
        document |= {"file": position.file, "line": position.line, "column": position.column}
    return document


def _error_document(error: StackdError) -> dict[str, object]:
    message = error.message + error.log_quote if isinstance(error, RolloutError) else error.message
    document = _document(error.code, message, hint=error.hint, position=error.position)
    if isinstance(error, RolloutError):
        document["hint"] = error.full_hint()
    if isinstance(error, RolloutError) and (error.problems or error.evidence):
        document["problems"] = error.problems or tuple(map(_past_problem, error.evidence))
    if isinstance(error, RolloutError) and error.services:
        document["services"] = error.services
    return document


def _past_problem(evidence: EvidenceView) -> ProblemView:
    """Describe a failed task as a problem of its service. After a revert, the cluster reports none any more."""
    from stackd.api.views import ProblemView

    return ProblemView(
        level="act",
        kind="failing",
        subject=evidence.task.rpartition(".")[0] or evidence.task,
        what=f"{evidence.task} failed",
        why=evidence.message,
        since=evidence.at,
        evidence=evidence.last_lines,
        task=evidence.task,
        exit_code=evidence.exit_code,
    )


def _spec_document(error: SpecErrors) -> dict[str, object]:
    from stackd.spec.diagnostics.report import problem_record

    return _error_document(error) | {"items": [problem_record(problem) for problem in error.problems]}


def _as_json(document: dict[str, object]) -> str:
    import msgspec

    return msgspec.json.encode(document).decode()
