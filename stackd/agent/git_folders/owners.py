"""Gives a new volume from git to the user that writes there, as its author would do with a folder of the host."""

from __future__ import annotations

import os
import posixpath
import stat
from collections.abc import Container, Iterator
from typing import NamedTuple, Protocol

from stackd.images.model import ImageSettings
from stackd.spec.stack import ContainerSpec


class Owner(NamedTuple):
    """A file's owner. A `gid` of -1 leaves the group as it is."""

    uid: int
    gid: int


class ImageReader(Protocol):
    """The part of an executor's `ImageBackend` that tells an image's users."""

    async def find_settings(self, spec: ContainerSpec, node_id: str, /) -> ImageSettings | None: ...

    async def read_file(self, spec: ContainerSpec, node_id: str, path: str, /) -> bytes | None: ...


async def find_owner(images: ImageReader, container: ContainerSpec, node_id: str) -> Owner | None:
    """Return the service's `user`, or else the image's. None if the image lacks that name. Raises StackdError or OSError."""
    settings = None if container.user else await images.find_settings(container, node_id)
    user, _, group = (container.user if settings is None else settings.user).partition(":")
    if user in ("", "root"):
        return Owner(0, -1)
    owner = Owner(int(user), -1) if _is_id(user) else None
    if owner is None:
        row = _find_row(await images.read_file(container, node_id, "/etc/passwd"), user)
        if row is None:
            return None
        owner = Owner(int(row[2]), int(row[3]) if _is_id(row[3]) else -1)
    if _is_id(group):
        return owner._replace(gid=int(group))
    if group and (row := _find_row(await images.read_file(container, node_id, "/etc/group"), group)):
        return owner._replace(gid=int(row[2]))
    return owner


def _is_id(text: str) -> bool:
    return text.isascii() and text.isdigit() and len(text) <= 9


def _find_row(table: bytes | None, name: str) -> list[str] | None:
    rows = (line.strip().split(":") for line in (table or b"").decode(errors="replace").splitlines())
    return next((row for row in rows if len(row) >= 4 and row[0] == name and _is_id(row[2])), None)


def give_if_unused(directory: int, path: str, owner: Owner, from_git: Container[str], taken: Container[str]) -> None:
    """Change the owner of the open `directory` and its content, unless a program has stored anything there. Raises OSError.

    `path`, `from_git` and the `taken` directories, which other users have got, are relative to the volume.
    """
    for parent, name, inner in _entries(directory, path, taken):
        found = os.lstat(name, dir_fd=parent)
        is_mount_point = stat.S_ISREG(found.st_mode) and not found.st_size
        if not (stat.S_ISDIR(found.st_mode) or is_mount_point or inner in from_git):
            return
    for parent, name, _ in _entries(directory, path, taken):
        os.chown(name, *owner, dir_fd=parent, follow_symlinks=False)
    os.fchown(directory, *owner)


def _entries(directory: int, path: str, skipped: Container[str]) -> Iterator[tuple[int, str, str]]:
    """Yield each entry below a directory: the descriptor of its parent, its name and its path. No link is followed."""
    for folder, folders, files, parent in os.fwalk(dir_fd=directory):
        paths = {name: posixpath.normpath(posixpath.join(path, folder, name)) for name in (*folders, *files)}
        folders[:] = [name for name in folders if paths[name] not in skipped]
        yield from ((parent, name, paths[name]) for name in (*folders, *files))
