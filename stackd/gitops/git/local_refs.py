"""Reads the refs of a repository on this host from its files, as gitrepository-layout(5) describes them."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

MAX_FILE_BYTES = 256 * 1024


def read_local_refs(repository: str, names: Sequence[str]) -> dict[str, str]:
    """Return the object ID of each of the refs `names` that exists. Raises OSError or ValueError for any other layout."""
    directory = Path(repository, ".git")
    if not directory.exists():
        directory = Path(repository)
    head = _read(directory / "HEAD")
    if not head or not (directory / "objects").is_dir():
        raise ValueError("the directory has no HEAD or no objects")
    refs = {}
    for name in names:
        value = head if name == "HEAD" else _read_ref(directory, name)
        if value.startswith("ref: refs/"):
            value = _read_ref(directory, value.removeprefix("ref: "))
        if value:
            refs[name] = value
    return refs


def _read_ref(directory: Path, name: str) -> str:
    if loose := _read(directory / name):
        return loose
    for line in _read(directory / "packed-refs").splitlines():
        object_id, _, packed_name = line.partition(" ")
        if packed_name == name:
            return object_id
    return ""


def _read(path: Path) -> str:
    """Return the text of a file, or "" if there is none."""
    try:
        with path.open("rb") as file:
            data = file.read(MAX_FILE_BYTES + 1)
    except (FileNotFoundError, IsADirectoryError):
        return ""
    if not data or len(data) > MAX_FILE_BYTES:
        raise ValueError(f"{path.name} is empty or too large")
    return data.decode(errors="replace").strip()
