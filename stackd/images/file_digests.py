"""Lists the files that an image has below one path, each with a digest of its content. Both functions block."""

from __future__ import annotations

import hashlib
import os
import posixpath
import stat
import tarfile
from collections.abc import Sequence
from pathlib import PurePosixPath
from typing import IO

from stackd.images.export import is_opaque

FILES_MAX = 200_000
"""Limit of one listing, which is kept in memory."""

_READ_BYTES = 1 << 20


def digests_in_archive(archive: IO[bytes], path: str) -> dict[str, str]:
    """Read the tar stream of the directory `path`, as Docker sends it. Raises OSError or ValueError."""
    parent = posixpath.dirname(path)
    digests: dict[str, str] = {}
    try:
        with tarfile.open(fileobj=archive, mode="r|") as entries:
            for entry in entries:
                name = posixpath.join(parent, entry.name)
                if entry.issym():
                    digests[name] = f"link {entry.linkname}"
                elif entry.islnk():
                    digests[name] = digests.get(posixpath.join(parent, entry.linkname), "")
                elif entry.isreg() and (content := entries.extractfile(entry)) is not None:
                    digests[name] = _digest(content)
                _check_size(digests, path)
    except tarfile.TarError as error:
        raise OSError(f"cannot read the archive of {path}: {error}") from error
    return digests


def digests_in_layers(layers: Sequence[str], path: str) -> dict[str, str]:
    """Read overlayfs directories, which are given top layer first. No link is followed. Raises OSError or ValueError."""
    for name in PurePosixPath(path).parts[1:]:
        layers = _merged_folders(layers, name)
    digests: dict[str, str] = {}
    folders = [(path, layers)]
    for folder, merged in folders:
        topmost = {name: os.path.join(layer, name) for layer in reversed(merged) for name in os.listdir(layer)}
        for name, file in topmost.items():
            inner = posixpath.join(folder, name)
            mode = os.lstat(file).st_mode
            if stat.S_ISDIR(mode):
                folders.append((inner, _merged_folders(merged, name)))
            elif stat.S_ISLNK(mode):
                digests[inner] = f"link {os.readlink(file)}"
            elif stat.S_ISREG(mode):
                with open(file, "rb") as content:
                    digests[inner] = _digest(content)
            _check_size(digests, path)
    return digests


def read_in_layers(layers: Sequence[str], path: str, limit: int = 1024 * 1024) -> bytes | None:
    """Return the start of a regular file in such directories, or None if there is none. Raises OSError."""
    *folders, name = PurePosixPath(path).parts[1:]
    for folder in folders:
        layers = _merged_folders(layers, folder)
    topmost = next(filter(os.path.lexists, (os.path.join(layer, name) for layer in layers)), None)
    if topmost is None or not stat.S_ISREG(os.lstat(topmost).st_mode):
        return None
    with open(topmost, "rb") as file:
        return file.read(limit)


def _merged_folders(parents: Sequence[str], name: str) -> list[str]:
    """Return the directories that make up the folder `name`. A whiteout, a file or an opaque directory hides all below it."""
    folders = []
    for parent in parents:
        folder = os.path.join(parent, name)
        if not os.path.lexists(folder):
            continue
        if not stat.S_ISDIR(os.lstat(folder).st_mode):
            break
        folders.append(folder)
        if is_opaque(folder):
            break
    return folders


def _digest(content: IO[bytes]) -> str:
    digest = hashlib.sha256()
    while chunk := content.read(_READ_BYTES):
        digest.update(chunk)
    return digest.hexdigest()


def _check_size(digests: dict[str, str], path: str) -> None:
    if len(digests) > FILES_MAX:
        raise ValueError(f"{path} has more than {FILES_MAX} files")
