"""Packs the local files that `stackd apply` uploads, and checks such an archive on the manager.

An upload names its stack. Digests are visible to other users, so knowing one must not be enough to mount its files.
"""

from __future__ import annotations

import os
import posixpath
import stat
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO

from stackd.base.errors import Refused, StackdError
from stackd.base.formatting import format_binary_size
from stackd.content.archive import ROOT, pack
from stackd.spec.files import MAX_MOUNT_BYTES, MAX_MOUNT_FILES, PackedFile

_STACK_HEADER = "STACKD.stack"


def pack_upload(top: Path, stack: str, into: IO[bytes]) -> None:
    """Write the archive of the file or directory `top`. Raises StackdError with the reason why it can't be uploaded."""
    try:
        pack((_read(top, name, mode) for name, mode in _list(top)), into, {_STACK_HEADER: stack})
    except OSError as error:
        raise StackdError("spec.file.unreadable", f"cannot read {error.filename or top}: {error.strerror}") from error


def _list(top: Path) -> list[tuple[str, int]]:
    """Return the path within `top` and the mode of everything to pack, without reading any file."""
    found, size = [], 0
    for name, status in _walk(top):
        if stat.S_IFMT(status.st_mode) not in (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK):
            raise StackdError("spec.file.unreadable", f"{name or 'it'} is a socket, pipe or device")
        found.append((name, status.st_mode))
        size += status.st_size if stat.S_ISREG(status.st_mode) else 0
        if size > MAX_MOUNT_BYTES or len(found) > MAX_MOUNT_FILES:
            limit = format_binary_size(MAX_MOUNT_BYTES) if size > MAX_MOUNT_BYTES else f"{MAX_MOUNT_FILES} files"
            raise StackdError("spec.mount.too_large", f"it has more than {limit}")
    if len(found) == 1 and stat.S_ISDIR(found[0][1]):  # such as the one that a node created for a missing path
        raise StackdError("spec.file.empty", "it is empty")
    return sorted(found)


def _walk(top: Path) -> Iterator[tuple[str, os.stat_result]]:
    names = [""]
    for name in names:
        yield name, (status := (top / name).lstat())
        if stat.S_ISDIR(status.st_mode):
            names += [posixpath.join(name, one) for one in os.listdir(top / name) if one != ".git"]


def _read(top: Path, name: str, mode: int) -> PackedFile:
    if stat.S_ISDIR(mode):
        return PackedFile(name, is_directory=True)
    if stat.S_ISLNK(mode):
        return PackedFile(name, link=os.readlink(top / name))
    return PackedFile(name, (top / name).read_bytes(), executable=bool(mode & stat.S_IXUSR))


def check_upload(archive: Path, stack: str) -> None:
    """Raise Refused unless `archive` was packed for `stack`, and is safe for nodes to extract and mount."""
    try:
        with tarfile.open(archive, mode="r:") as entries:
            is_own = entries.pax_headers.get(_STACK_HEADER) == stack
            flaw = _first_flaw(entries) if is_own else "they were not uploaded for this stack"
    except tarfile.TarError, ValueError, OverflowError:  # the last two for numbers in PAX headers
        flaw = "they are not a valid archive"
    if flaw:
        raise Refused("deploy.mount.content", f"{stack} cannot mount the uploaded files: {flaw}", hint="run `stackd apply`")


def _first_flaw(entries: tarfile.TarFile) -> str:
    is_directory: dict[str, bool] = {}
    size = 0
    for entry in entries:
        parent, _, name = entry.name.rpartition("/")
        is_inside = is_directory.get(parent, False) and name not in ("", ".", "..")
        is_valid = (is_inside or entry.name == ROOT) if entry.isdir() or entry.isreg() else is_inside and entry.issym()
        if not is_valid or entry.name in is_directory or entry.size < 0:
            return f"the entry {entry.name[:200]!a} is invalid"
        is_directory[entry.name] = entry.isdir()
        size += entry.size
        if size > MAX_MOUNT_BYTES or len(is_directory) > MAX_MOUNT_FILES:
            return "they are too large"
    return "" if is_directory else "the archive is empty"
