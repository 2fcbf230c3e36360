"""Formats the warnings, skipped files and error of a poll for a source's stored status. No I/O."""

from __future__ import annotations

from stackd.base.errors import Problem, SpecErrors, StackdError
from stackd.engine.state.values import SkippedFile
from stackd.gitops.snapshot import SourceSnapshot

MAX_WARNINGS = 10
"""Maximum number of warnings stored in a GitOps source's sync status."""

MAX_SKIPPED = 100
"""Maximum number of skipped files stored in a GitOps source's sync status. Stacks with errors come first."""


def warnings_of(snapshot: SourceSnapshot) -> tuple[str, ...]:
    return tuple(map(_format_warning, snapshot.warnings[:MAX_WARNINGS]))


def skipped_files(snapshot: SourceSnapshot) -> tuple[SkippedFile, ...]:
    broken = (
        SkippedFile(path=one.file, reason=_format_warning(one.problem), stack=one.name, digest=one.digest)
        for one in snapshot.broken
    )
    others = (SkippedFile(path=path, reason=reason) for path, reason in snapshot.skipped.items() if path.isprintable())
    return (*broken, *others)[:MAX_SKIPPED]


def _format_warning(problem: Problem) -> str:
    position = problem.position if problem.position is not None and problem.position.file not in problem.message else None
    where = f"{position}: " if position else ""
    return f"{where}{problem.message}{f' ({problem.hint})' if problem.hint else ''}"


def format_error(error: StackdError, commit: str) -> str:
    where = f"{error.position}: " if error.position else ""
    hint = f" ({error.hint})" if error.hint else ""
    text = f"{where}{error.message}{hint}"
    return f"{text} (commit {commit})" if isinstance(error, SpecErrors) and commit and commit not in text else text
