"""Reads the refs of a repository on this host from its files, as gitrepository-layout(5) describes them.

Asking git costs 5 to 12 ms of CPU per poll, against 1.5 ms. With ten sources, that adds 12 to 30 % to an idle daemon's load.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

MAX_FILE_BYTES = 256 * 1024

MAX_LIST_BYTES = 4 * 1024 * 1024
MAX_LOOSE_REFS = 200
"""Limits of a listing by prefix, beyond which it is left to git."""


def read_local_refs(repository: str, names: Sequence[str]) -> dict[str, str]:
    """Return the object ID of each of the refs `names` that exists. Raises OSError or ValueError for any other layout."""
    directory, head = _open(repository)
    refs = {}
    for name in names:
        value = head if name == "HEAD" else _read_ref(directory, name)
        if value.startswith("ref: refs/"):
            value = _read_ref(directory, value.removeprefix("ref: "))
        if value:
            refs[name] = value
    return refs


def list_local_refs(repository: str, prefix: str) -> dict[str, str]:
    """Return the object ID of each ref that begins with `prefix`. Raises OSError or ValueError for any other layout."""
    directory, _ = _open(repository)
    if not (directory / "refs/tags").is_dir():  # a reftable would seem to have no refs
        raise ValueError("the directory has no refs/tags")
    refs = {}
    for folder, _, files in os.walk(directory / prefix.rpartition("/")[0]):
        for file in files:
            name = str(Path(folder, file).relative_to(directory))
            if name.startswith(prefix):
                refs[name] = _read(directory / name)
            if len(refs) > MAX_LOOSE_REFS:
                raise ValueError("too many refs aren't packed")
    for line in _read(directory / "packed-refs", MAX_LIST_BYTES).splitlines():
        object_id, _, name = line.partition(" ")
        if name.startswith(prefix):
            refs.setdefault(name, object_id)
    return refs


def _open(repository: str) -> tuple[Path, str]:
    """Return a repository's git directory, and the content of its HEAD."""
    directory = Path(repository, ".git")
    if not directory.exists():
        directory = Path(repository)
    head = _read(directory / "HEAD")
    if not head or not (directory / "objects").is_dir():
        raise ValueError("the directory has no HEAD or no objects")
    return directory, head


def _read_ref(directory: Path, name: str) -> str:
    if loose := _read(directory / name):
        return loose
    for line in _read(directory / "packed-refs").splitlines():
        object_id, _, packed_name = line.partition(" ")
        if packed_name == name:
            return object_id
    return ""


def _read(path: Path, max_bytes: int = MAX_FILE_BYTES) -> str:
    """Return the text of a file, or "" if there is none."""
    try:
        with path.open("rb") as file:
            data = file.read(max_bytes + 1)
    except FileNotFoundError, IsADirectoryError:
        return ""
    if not data or len(data) > max_bytes:
        raise ValueError(f"{path.name} is empty or too large")
    return data.decode(errors="replace").strip()
