"""Access to the files that a stack file references ("side files"): env files, configs and secrets.

The loader does no I/O, so it reads through a `Files` object. The implementations (`DictFiles`, a directory, a git tree) enforce
the general size limit and reject escaping paths. The loader checks the limit for each kind of object, because only it knows
what a file is used for.
"""

from __future__ import annotations

import enum
import posixpath
from collections.abc import Mapping
from typing import NamedTuple, Protocol

from stackd.base.errors import StackdError

MAX_CONFIG_BYTES = 1000 * 1024 - 1
"""Maximum size of a config: under 1000 KiB (semantics 26), because it is sent in Raft log entries and agent streams."""

MAX_SECRET_BYTES = 500 * 1024 - 1
"""Maximum size of a secret: under 500 KiB (semantics 26)."""

MAX_FILE_BYTES = MAX_CONFIG_BYTES
"""Maximum size of any file that a stack file references. It equals the limit for configs, the largest objects made from a
file.
"""

MAX_MOUNT_BYTES = 256 * 1024 * 1024
"""Maximum size of one bind mount whose files are sent to nodes. Every manager stores its archive, along with each version
available for rollback.
"""

MAX_MOUNT_FILES = 50_000


class PackedFile(NamedTuple):
    """One file in an archive that carries files from a git repository to the nodes, where a task bind-mounts them.

    `path` is relative to the mounted directory, or "" if the file itself is mounted. `link` is the target of a symlink.
    """

    path: str
    data: bytes = b""
    executable: bool = False
    link: str = ""
    is_directory: bool = False


class Packed(NamedTuple):
    """A bind-mounted file or directory from git, packed into one archive that nodes fetch by its SHA-256 digest."""

    digest: str
    size_bytes: int


class PathKind(enum.Enum):
    """The kind of entry that a commit has at the source path of a bind mount. A directory without files counts as missing."""

    MISSING = enum.auto()
    FILE = enum.auto()
    FOLDER = enum.auto()


class Files(Protocol):
    """Reads the files that a stack file references, by paths relative to the stack file's directory."""

    @property
    def directory(self) -> str | None:
        """Return the absolute host directory that relative bind mount paths are resolved against, or None if the files are read
        from a git commit.
        """
        ...

    def read(self, path: str) -> bytes:
        """Return a file's content. Raises StackdError `spec.file.missing`, `spec.file.escapes` or `spec.file.too_large`."""
        ...


class DictFiles:
    """Serves the files that a stack file references from a dict instead of the disk, keyed by normalized relative path."""

    def __init__(self, contents: Mapping[str, bytes], *, directory: str | None = None) -> None:
        self._contents = {posixpath.normpath(path): data for path, data in contents.items()}
        self._directory = directory

    @property
    def directory(self) -> str | None:
        return self._directory

    def read(self, path: str) -> bytes:
        data = self._contents.get(path_inside(path))
        if data is None:
            raise StackdError(
                "spec.file.missing",
                f'file "{path}" not found',
                hint="use a path relative to the stack file's directory",
                subject=path,
            )
        return checked_size(path, data)


def path_inside(path: str) -> str:
    """Normalize `path`. Raises StackdError `spec.file.escapes` if it is absolute or escapes its base directory."""
    normal = posixpath.normpath(path)
    if posixpath.isabs(normal) or normal == ".." or normal.startswith("../") or "\0" in path:
        raise StackdError(
            "spec.file.escapes",
            f'"{path}" is outside the stack\'s source',
            hint="move the file next to the stack file and use a relative path",
        )
    return normal


def checked_size(path: str, data: bytes) -> bytes:
    """Return `data`, or raise StackdError `spec.file.too_large` if it exceeds MAX_FILE_BYTES."""
    if len(data) > MAX_FILE_BYTES:
        raise StackdError("spec.file.too_large", f'"{path}" is {len(data)} bytes; the limit is {MAX_FILE_BYTES}')
    return data
