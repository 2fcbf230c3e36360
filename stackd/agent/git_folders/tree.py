"""Reads and changes the files of a directory that tasks can write to.

The daemon works here as root, so no link is followed: each path is reached through open descriptors of its parents.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import stat
from collections.abc import Container, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from stackd.content.file_versions import link_digest

_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_FILE = os.O_NOFOLLOW | os.O_NONBLOCK
"""A task may swap a file for a pipe, which must not block the daemon."""


class Entry(NamedTuple):
    """The entry that a tree has at a path, or in place of one of its parents. Only files and links have a `digest`."""

    path: str
    digest: str


class Tree:
    """The directory `root`. Paths are relative to it, new entries belong to their directory's owner, and errors are OSError."""

    def __init__(self, root: Path) -> None:
        self._root = root

    def find(self, path: str) -> Entry | None:
        """Return what is in the way of a new file at `path`, if anything."""
        try:
            with self._parent(path) as (parent, name):
                return Entry(path, _digest(parent, name))
        except FileNotFoundError:
            return None
        except NotADirectoryError:
            return self.find(str(PurePosixPath(path).parent))

    def put(self, path: str, source: Path, *, like: os.stat_result | None = None) -> None:
        """Give `path` a copy of a file or link atomically, with the owner and permissions of what is there, or of `like`."""
        staged = self._root.with_name("stackd-arriving")
        staged.unlink(missing_ok=True)
        shutil.copy(source, staged, follow_symlinks=False)
        with self._parent(path, make=True) as (parent, name):
            model = like or os.fstat(parent)
            with suppress(FileNotFoundError):
                model = os.lstat(name, dir_fd=parent)
            os.chown(staged, model.st_uid, model.st_gid, follow_symlinks=False)
            if not staged.is_symlink():
                with open(staged, "rb") as file:
                    if stat.S_ISREG(model.st_mode):
                        os.fchmod(file.fileno(), model.st_mode & 0o777)
                    os.fsync(file.fileno())
            os.rename(staged, name, dst_dir_fd=parent)
            os.fsync(parent)

    def overwrite(self, path: str, source: Path) -> None:
        """Change a file in place. Replacing a mount point would detach its mounts."""
        with self._parent(path) as (parent, name), open(os.open(name, os.O_WRONLY | _FILE, dir_fd=parent), "wb") as file:
            file.write(source.read_bytes())
            file.truncate()

    def set_executable(self, path: str, is_executable: bool) -> None:
        with self._parent(path) as (parent, name):
            if not stat.S_ISREG(os.lstat(name, dir_fd=parent).st_mode):
                return
            with open(os.open(name, os.O_RDONLY | _FILE, dir_fd=parent), "rb") as file:
                mode = os.fstat(file.fileno()).st_mode & 0o666
                os.fchmod(file.fileno(), mode | (mode & 0o444) >> 2 if is_executable else mode)

    def remove(self, path: str, kept: Container[str]) -> None:
        """Delete a file, and the directories that this leaves empty, unless they are `kept`."""
        with self._parent(path) as (parent, name):
            os.unlink(name, dir_fd=parent)
        for folder in map(str, PurePosixPath(path).parents[:-1]):
            if folder in kept:
                return
            with self._parent(folder) as (parent, name):
                try:
                    os.rmdir(name, dir_fd=parent)
                except OSError:
                    return  # it has other files

    def move_out(self, path: str, target: Path) -> None:
        target.parent.mkdir(parents=True, exist_ok=True)
        with self._parent(path) as (parent, name):
            os.rename(name, target, src_dir_fd=parent)

    def move_in(self, source: Path, path: str) -> None:
        with self._parent(path, make=True) as (parent, name):
            os.rename(source, name, dst_dir_fd=parent)

    def make_directory(self, path: str) -> None:
        with self._parent(f"{path}/_", make=True):
            pass

    @contextmanager
    def opened(self, path: str) -> Iterator[int]:
        """Yield a descriptor of a directory, which is created if it is missing."""
        with self._parent(f"{path}/_", make=True) as (directory, _):
            yield directory

    def make_file(self, path: str) -> None:
        """Create an empty file, unless something has its name."""
        with self._parent(path, make=True) as (parent, name), suppress(FileExistsError):
            os.close(os.open(name, os.O_CREAT | os.O_EXCL, 0o644, dir_fd=parent))

    @contextmanager
    def _parent(self, path: str, *, make: bool = False) -> Iterator[tuple[int, str]]:
        """Yield a descriptor of a path's directory, and its last name. A link on the way raises NotADirectoryError."""
        *folders, name = (part for part in path.split("/") if part not in ("", ".", ".."))
        parent = os.open(self._root, os.O_RDONLY | os.O_DIRECTORY)
        try:
            for folder in folders:
                if make:
                    _make_directory(parent, folder)
                child = os.open(folder, _DIRECTORY, dir_fd=parent)
                os.close(parent)
                parent = child
            yield parent, name
        finally:
            os.close(parent)


def _make_directory(parent: int, name: str) -> None:
    with suppress(FileExistsError):
        os.mkdir(name, 0o755, dir_fd=parent)
        owner = os.fstat(parent)
        os.chown(name, owner.st_uid, owner.st_gid, dir_fd=parent, follow_symlinks=False)


def _digest(parent: int, name: str) -> str:
    mode = os.lstat(name, dir_fd=parent).st_mode
    if stat.S_ISLNK(mode):
        return link_digest(os.readlink(name, dir_fd=parent))
    if not stat.S_ISREG(mode):
        return ""
    with open(os.open(name, os.O_RDONLY | _FILE, dir_fd=parent), "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
