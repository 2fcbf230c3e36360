"""Adapts an existing Compose file for another directory. Comments and variables are kept, and bind mount paths become
absolute.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from stackd.base.errors import Position, StackdError
from stackd.spec.document import Extension, Located, MountDocument
from stackd.spec.load import LoadedDocument
from stackd.spec.load_context import COMPOSE_FORMAT
from stackd.spec.stack import MountType
from stackd.spec.volumes.host_paths import host_path
from stackd.spec.yaml.value import EXTENSION
from stackd.takeover.result import Note

_PLAIN = re.compile(r"[\w./@+-]+")
"""Matches text that needs no escaping in any style of YAML scalar."""


class RelocationError(Exception):
    """Raised when a Compose file cannot be moved to another directory. The message gives the reason."""


def relocate_compose_file(text: str, loaded: LoadedDocument, project: str) -> tuple[str, tuple[Note, ...]]:
    """Rewrite the Compose file `text`, parsed as `loaded`, so that it still works when copied to a new directory named
    `project`. Return the text, with absolute bind mount paths, and notes for the user. Raises RelocationError.
    """
    lines = text.splitlines(keepends=True)
    notes = []
    for mount in _binds(loaded):
        source = _full_path(mount, loaded)
        notes.append(Note(f"bind {source}", "this host path was not copied", "run the service on this host"))
        if source != mount.value.source:
            _replace(lines, _source_position(mount, loaded), mount.value.source, source)
    name = loaded.sources.key("name") if loaded.document.name else None
    if name is not None and loaded.document.name == project:
        lines[name.line - 1] = (
            f"# `docker stack deploy` rejects this key, so the directory name is used: {lines[name.line - 1]}"
        )
    return _with_compose_env_files("".join(lines), loaded), tuple(dict.fromkeys(notes))


def _with_compose_env_files(text: str, loaded: LoadedDocument) -> str:
    """Return the Compose file `text` with `x-stackd.env_file` added if its services use env files, so that stackd parses those
    files as Compose does.
    """
    if loaded.document.extension.env_file or not any(service.env_file for service in loaded.document.services.values()):
        return text
    if loaded.document.extension != Extension() or not re.search(r"^services:", text, re.MULTILINE):
        raise RelocationError("x-stackd.env_file cannot be added to the file")
    return re.sub(r"^services:", f"{EXTENSION}: {{env_file: {COMPOSE_FORMAT}}}\nservices:", text, count=1, flags=re.MULTILINE)


def _binds(loaded: LoadedDocument) -> Iterator[Located[MountDocument]]:
    for service in loaded.document.services.values():
        yield from (mount for mount in service.volumes if mount.value.type == MountType.BIND)


def _full_path(mount: Located[MountDocument], loaded: LoadedDocument) -> str:
    try:
        return host_path(mount.value.source, loaded.around.files.directory, loaded.around.environment)
    except StackdError as error:
        raise RelocationError(error.message) from error


def _source_position(mount: Located[MountDocument], loaded: LoadedDocument) -> Position:
    position = loaded.sources.position(f"{mount.path}.source")
    if position is None or position.file != loaded.around.file:
        raise RelocationError(f"{mount.path} is defined in another file")
    return position


def _replace(lines: list[str], position: Position, old: str, new: str) -> None:
    """Replace the path `old` with `new` in a Compose file's `lines`, in place, at its first occurrence from `position` on.
    Raises RelocationError if it is not on that line or `new` would need escaping.
    """
    line = lines[position.line - 1]
    start = line.find(old, position.column - 1)
    if start < 0 or not _PLAIN.fullmatch(new):
        raise RelocationError(f"cannot make the path {old} on line {position.line} absolute")
    lines[position.line - 1] = line[:start] + new + line[start + len(old) :]
