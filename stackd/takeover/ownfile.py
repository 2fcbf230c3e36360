"""Adapts an existing Compose file for another directory. Comments and variables are kept, and bind mount paths become
absolute.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from stackd.base.errors import Position, StackdError
from stackd.spec.document import Located, MountDocument
from stackd.spec.hostpaths import host_path
from stackd.spec.load import LoadedDocument
from stackd.spec.stack import MountType
from stackd.takeover.found import Note

_PLAIN = re.compile(r"[\w./@+-]+")
"""Matches text that needs no escaping in any style of YAML scalar."""


class FixedError(Exception):
    """Raised when a Compose file cannot be moved to another directory. The message gives the reason."""


def moved(text: str, loaded: LoadedDocument, project: str) -> tuple[str, tuple[Note, ...]]:
    """Rewrite the Compose file `text`, parsed as `loaded`, for the directory `project`. Raises RelocationError."""
    lines = text.splitlines(keepends=True)
    notes = []
    for said in _binds(loaded):
        source = _full_path(said, loaded)
        notes.append(Note(f"bind {source}", "this host path was not copied", "run the service on this host"))
        if source != said.value.source:
            _replace(lines, _place(said, loaded), said.value.source, source)
    name = loaded.sources.key("name") if loaded.document.name else None
    if name is not None and loaded.document.name == project:
        lines[name.line - 1] = (
            f"# `docker stack deploy` rejects this key, so the directory name is used: {lines[name.line - 1]}"
        )
    return "".join(lines), tuple(dict.fromkeys(notes))


def _binds(loaded: LoadedDocument) -> Iterator[Located[MountDocument]]:
    for service in loaded.document.services.values():
        yield from (said for said in service.volumes if said.value.type == MountType.BIND)


def _full_path(said: Located[MountDocument], loaded: LoadedDocument) -> str:
    try:
        return host_path(said.value.source, loaded.around.files.directory, loaded.around.environment)
    except StackdError as error:
        raise FixedError(error.message) from error


def _place(said: Located[MountDocument], loaded: LoadedDocument) -> Position:
    place = loaded.sources.position(f"{said.path}.source")
    if place is None or place.file != loaded.around.file:
        raise FixedError(f"{said.path} is defined in another file")
    return place


def _replace(lines: list[str], place: Position, old: str, new: str) -> None:
    """Replace `old` with `new` at the given position, or just after it, such as after an opening quote."""
    line = lines[place.line - 1]
    start = line.find(old, place.column - 1)
    if start < 0 or not _PLAIN.fullmatch(new):
        raise FixedError(f"cannot make the path {old} on line {place.line} absolute")
    lines[place.line - 1] = line[:start] + new + line[start + len(old) :]
