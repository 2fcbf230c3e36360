"""Read-only access to the stack files in a directory, and to the files that they reference.

Symlinks are followed anywhere to find stack files, because only a user with write access to the directory can create them. A
stack file may come from an untrusted author, so a file that it references must resolve inside the source directory or inside
the stack file's own directory.
"""

from __future__ import annotations

import os
import posixpath
import stat
import time
from collections.abc import Iterator
from pathlib import Path

from stackd.base.errors import StackdError
from stackd.gitops.layout.discovery import may_be_stack_file
from stackd.gitops.snapshot import Packer, SourceTree
from stackd.gitops.trees.placeholders import reject_placeholder
from stackd.spec.files import MAX_FILE_BYTES
from stackd.spec.load import MAX_BYTES
from stackd.util.read_boundary import check_readable, is_readable

RECENT_CHANGE_NS = 100_000_000
"""A stack file, or a file that it references, is not cached if it was modified more recently than this (0.1 s). A second change
within one tick of the file system's clock (up to 10 ms) would not show in the timestamps.
"""

MAX_ENTRIES = 200_000
"""Maximum number of files and subdirectories in a directory that stacks are deployed from. More suggests a wrong path, such as
a whole home directory.
"""


def is_missing(path: str) -> bool:
    """Return True only if nothing is at a path. A link to an unmounted disk is something, and so may an unreadable path be."""
    try:
        if not is_readable(path):
            return False
        os.lstat(path)
    except FileNotFoundError:
        parent = os.path.dirname(path)
        return os.path.isdir(parent) or is_missing(parent)
    except OSError, ValueError:
        return False
    return False


class DirectoryFiles:
    """Reads a stack file and the files that it references from a local directory. Paths are relative to the subdirectory `base`
    of `root` ("" is `root` itself), and references must stay inside one of the two.

    With `confined=False`, paths may point anywhere. That is for files that a user applies from their own machine.
    """

    def __init__(self, root: Path, base: str = "", *, confined: bool = True) -> None:
        self._folder = Path(os.path.abspath(root / base))
        self._confined = confined
        self._allowed = (os.path.realpath(root), os.path.realpath(self._folder))

    packer: Packer | None = None

    @property
    def directory(self) -> str:
        return str(self._folder)

    def text(self, name: str) -> bytes:
        # A symlink to a stack file may point outside the directory.
        return reject_placeholder(name, _read(os.path.join(self._folder, name), name, MAX_BYTES + 1))

    def read(self, path: str) -> bytes:
        data = _read(self._locate(path), path, MAX_FILE_BYTES + 1)
        if len(data) > MAX_FILE_BYTES:
            raise StackdError("spec.file.too_large", f'"{path}" is larger than {MAX_FILE_BYTES} bytes')
        return reject_placeholder(path, data)

    def is_missing(self, path: str) -> bool:
        return is_missing(path)

    def fingerprint(self, path: str) -> str | None:
        try:
            found = os.stat(os.path.join(self._folder, path))
        except (OSError, ValueError) as exc:
            return f"error {type(exc).__name__}"
        if time.time_ns() - max(found.st_mtime_ns, found.st_ctime_ns) < RECENT_CHANGE_NS:
            return None
        return f"{found.st_dev}:{found.st_ino}:{found.st_size}:{found.st_mtime_ns}:{found.st_ctime_ns}"

    def _locate(self, path: str) -> str:
        if "\0" in path:
            raise _missing(path)
        if not self._confined:
            return os.path.join(self._folder, path)
        real = os.path.realpath(os.path.join(self._folder, path))
        if os.path.isabs(path) or not any(os.path.commonpath((real, top)) == top for top in self._allowed):
            raise StackdError(
                "spec.file.escapes",
                f'"{path}" is outside the source directory',
                hint="move the file into the source directory and use a relative path",
            )
        return real


class DirectoryTree:
    """The file tree of a local directory that stacks are deployed from. `exclude` lists subdirectories to skip, such as the
    daemon's data directory.
    """

    def __init__(self, root: Path, *, exclude: tuple[Path, ...] = (), confined: bool = True) -> None:
        self._root = root
        self._exclude = frozenset(os.path.realpath(path) for path in exclude)
        self._confined = confined
        self.linked_folders: set[str] = set()
        """Real paths of the directories that the last scan for stack files reached through symlinks."""
        self.unseen: dict[str, str] = {}
        self.links: dict[str, str] = {}

    def files(self, folder: str) -> DirectoryFiles:
        return DirectoryFiles(self._root, folder, confined=self._confined)

    def edits_since(self, earlier: SourceTree) -> None:
        return None  # only a scan can tell

    def names_in(self, folder: str) -> list[str]:
        return [entry.name for entry in self._list(folder) if _is_file(entry)]

    def paths(self) -> list[str]:
        """Scan the directory tree for YAML files that may be stack files, and return their paths relative to its root.

        Raises StackdError `source.unreadable` if any directory cannot be listed, so that unreadable stacks are not mistaken for
        deleted ones.
        """
        self.linked_folders, self.unseen, self.links = set(), {}, {}
        found: list[str] = []
        visited: dict[tuple[int, int], str] = {}
        # Follow symlinks last, so that a subdirectory is found under its real path.
        links: list[str] = []
        budget = MAX_ENTRIES
        pending = [""]
        while pending or links:
            linked = not pending
            folder = links.pop(0) if linked else pending.pop()
            scanned_as = self._enter(folder, visited)
            if linked and scanned_as is not None:
                self.links[folder] = scanned_as
            if scanned_as != folder:
                continue
            if linked:
                self.linked_folders.add(os.path.realpath(self._root / folder))
            for entry in self._list(folder):
                budget -= 1
                path = posixpath.join(folder, entry.name)
                if entry.name.startswith("."):
                    continue
                if entry.is_dir(follow_symlinks=False):
                    pending.append(path)
                elif may_be_stack_file(entry.name) and _is_file(entry):
                    found.append(path)
                elif entry.is_symlink() and not is_readable(entry.path):
                    self.unseen[path] = "is a symlink that leads out of the starting folder"
                elif entry.is_symlink() and _is_folder(entry):
                    links.append(path)
                elif entry.is_symlink() and not os.path.exists(entry.path):
                    self.unseen[path] = "is a broken symlink"
            if budget < 0:
                raise StackdError(
                    "source.too_large", f"{self._root} has more than {MAX_ENTRIES} entries", hint="use a smaller directory"
                )
        return found

    def _enter(self, folder: str, visited: dict[tuple[int, int], str]) -> str | None:
        """Return the path under which a directory is scanned for stack files, or None if it isn't. Each is scanned only
        once.
        """
        try:
            found = os.stat(self._root / folder)
        except FileNotFoundError:
            if not folder:
                raise _unreadable(self._root, "it does not exist") from None
            return None
        except OSError as exc:
            raise _unreadable(self._root / folder, _reason(exc)) from exc
        if os.path.realpath(self._root / folder) in self._exclude:
            return None
        return visited.setdefault((found.st_dev, found.st_ino), folder)

    def _list(self, folder: str) -> Iterator[os.DirEntry[str]]:
        check_readable(self._root / folder)
        try:
            with os.scandir(self._root / folder) as entries:
                yield from entries
        except FileNotFoundError:
            return  # removed since its parent was listed
        except OSError as exc:
            raise _unreadable(self._root / folder, _reason(exc)) from exc


def _is_file(entry: os.DirEntry[str]) -> bool:
    """Return True for a file or a broken symlink. A broken symlink means that the stack file is missing, not deleted."""
    try:
        return entry.is_file() or (entry.is_symlink() and not entry.is_dir())
    except OSError:
        return True


def _is_folder(entry: os.DirEntry[str]) -> bool:
    try:
        return entry.is_dir()
    except OSError:
        return False


def _read(real: str, display_path: str, limit: int) -> bytes:
    """Read up to `limit` bytes of a regular file. O_NONBLOCK keeps a named pipe from blocking the reader forever."""
    check_readable(real)
    try:
        descriptor = os.open(real, os.O_RDONLY | getattr(os, "O_NONBLOCK", 0))
        try:
            if not stat.S_ISREG(os.fstat(descriptor).st_mode):
                raise StackdError("spec.file.missing", f'"{display_path}" is not a file', subject=display_path)
            with open(descriptor, "rb", closefd=False) as file:
                return file.read(limit)
        finally:
            os.close(descriptor)
    except (FileNotFoundError, NotADirectoryError) as exc:
        raise _missing(display_path) from exc
    except OSError as exc:
        raise StackdError("spec.file.unreadable", f'cannot read "{display_path}": {_reason(exc)}') from exc


def _missing(path: str) -> StackdError:
    return StackdError(
        "spec.file.missing", f'file "{path}" not found', hint="use a path relative to the stack file's directory", subject=path
    )


def _unreadable(path: Path, reason: str) -> StackdError:
    return StackdError("source.unreadable", f"cannot read {path}: {reason}")


def _reason(exc: OSError) -> str:
    return (exc.strerror or str(exc)).lower()
