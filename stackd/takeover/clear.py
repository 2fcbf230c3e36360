"""Validates an imported stack file, and reports plaintext passwords and settings that stackd does not support."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from stackd.base.errors import Problem, SpecErrors
from stackd.spec.files import DictFiles
from stackd.spec.load import load_stack
from stackd.spec.surroundings import Surroundings
from stackd.takeover.found import Note

_CLEAR = "spec.environment.secret"


def examined(text: bytes, name: str, file: str, files: Mapping[str, bytes]) -> tuple[Note, ...]:
    """Load the stack file `text` as if it were at `file` with `files` next to it, and return notes about its problems."""
    around = Surroundings(file, name, DictFiles(files), {})
    try:
        return tuple(_clear(load_stack(text, around).warnings))
    except SpecErrors as error:
        refused = (
            Note(f"line {one.position.line if one.position else 0}", f"not supported by stackd: {one.message}", one.hint or "")
            for one in error.problems
        )
        return (*_clear(error.warnings), *refused)


def _clear(warnings: tuple[Problem, ...]) -> Iterator[Note]:
    """Yield a single note that lists the lines with plaintext passwords, if there are any."""
    lines = sorted({one.position.line for one in warnings if one.code == _CLEAR and one.position is not None})
    if lines:
        where = f"{'line' if len(lines) == 1 else 'lines'} {', '.join(map(str, lines))}"
        hint = "before committing the file, replace them with secrets or variables: ${NAME:?}"
        yield Note(f"passwords at {where}", "stored in plain text", hint)
