"""Writes what an import has found: all files or none, and a page that says what they don't hold."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import click

from stackd.base.errors import Refused, StackdError
from stackd.cli.core.invocation import Invocation
from stackd.cli.render.formats import list_document
from stackd.cli.render.humanize import count
from stackd.spec.render import as_stack_file
from stackd.spec.yamltext import yaml_text
from stackd.takeover.clear import examined
from stackd.takeover.found import FoundStack, Note

STACK_FILE = "stack.yaml"


@dataclass(frozen=True, slots=True)
class _Written:
    """A stack with the texts of its files, by their paths, the stack file first; and all that there is to say."""

    stack: FoundStack
    files: dict[Path, bytes]
    notes: tuple[Note, ...]


def write_stacks(invocation: Invocation, stacks: Sequence[FoundStack], folder: Path) -> None:
    """Write all files, or none if one of them is there already, and say what there is to say."""
    written = [_texts(stack, folder) for stack in stacks]
    for path in (path for one in written for path in one.files):
        if path.exists() or path.is_symlink():
            hint = "give another folder, or remove what was imported before"
            raise Refused("cli.import.exists", f"{path} exists already; nothing was written", hint=hint)
    for one in written:
        for path, data in one.files.items():
            _write_new(path, data)
    if invocation.as_json:
        click.echo(list_document("ImportList", map(_record, written)))
        return
    for line in _page(written):
        click.echo(line)
    click.echo(f"Next: stackd plan -f {folder}" if written else "There is nothing to import.", err=True)


def _texts(stack: FoundStack, folder: Path) -> _Written:
    file = folder / stack.name / STACK_FILE
    text = stack.text or yaml_text(as_stack_file(stack.document)).encode()
    files = {file: text, **{folder / stack.name / path: data for path, data in stack.files.items()}}
    return _Written(stack, files, (*stack.notes, *examined(text, stack.name, str(file), stack.files)))


def _write_new(path: Path, data: bytes) -> None:
    """A file that only its owner can read."""
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600), "wb") as file:
            file.write(data)
    except OSError as error:
        raise StackdError("cli.import.unwritable", f"can't write {path}: {error.strerror}") from error


def _page(written: Sequence[_Written]) -> Iterator[str]:
    """A line for each stack, and below it what its file doesn't hold."""
    for one in written:
        counts = {section: one.stack.count(section) for section in ("services", "volumes", "configs")}
        parts = [count(number, section.removesuffix("s")) for section, number in counts.items() if number]
        yield f"{one.stack.name}: {', '.join(parts) or 'no services'} in {next(iter(one.files))}"
        for note in one.notes:
            yield f"  {note.subject}: {note.message}"
            if note.hint:
                yield f"    next: {note.hint}"


def _record(one: _Written) -> dict[str, object]:
    return {
        "name": one.stack.name,
        "files": [str(path) for path in one.files],
        "services": sorted(one.stack.document["services"]),
        "notes": [{"subject": note.subject, "message": note.message, "hint": note.hint} for note in one.notes],
    }
