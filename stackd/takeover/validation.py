"""Validates an imported stack file, and reports plaintext passwords and settings that stackd does not support."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from stackd.base.errors import Problem, SpecErrors
from stackd.spec.files import DictFiles
from stackd.spec.load import load_stack
from stackd.spec.load_context import LoadContext
from stackd.takeover.result import Note

_PLAINTEXT_SECRET_CODE = "spec.environment.secret"


def validate_imported_file(text: bytes, name: str, file: str, files: Mapping[str, bytes]) -> tuple[Note, ...]:
    """Load the stack file `text` as if it were at `file` with `files` next to it, and return notes about its problems."""
    context = LoadContext(file, name, DictFiles(files), {})
    try:
        return tuple(_plaintext_notes(load_stack(text, context).warnings))
    except SpecErrors as error:
        unsupported = (
            Note(f"line {one.position.line if one.position else 0}", f"not supported by stackd: {one.message}", one.hint or "")
            for one in error.problems
        )
        return (*_plaintext_notes(error.warnings), *unsupported)


def _plaintext_notes(warnings: tuple[Problem, ...]) -> Iterator[Note]:
    """Yield a single note that lists the lines with plaintext passwords, if there are any."""
    lines = sorted({one.position.line for one in warnings if one.code == _PLAINTEXT_SECRET_CODE and one.position is not None})
    if lines:
        where = f"{'line' if len(lines) == 1 else 'lines'} {', '.join(map(str, lines))}"
        hint = "before committing the file, replace them with secrets or variables: ${NAME:?}"
        yield Note(f"passwords at {where}", "stored in plain text", hint)
