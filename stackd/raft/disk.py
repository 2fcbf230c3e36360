"""A minimal interface to a directory of append-only files, and its implementation on the real file system.

The WAL and snapshots do all file I/O through this interface, so tests and the simulator can substitute an in-memory disk that
fills up, fails and loses unsynced data (`tests/support/raft/memory_disk.py`). Names are plain file names. All operations raise
OSError; nothing here retries or translates errors.
"""

from __future__ import annotations

import errno
import os
from pathlib import Path
from typing import Protocol

TEMPORARY_SUFFIX = ".tmp"
"""Suffix of incomplete files. They are never read, and those left by a crash are removed at startup."""


class DiskFile(Protocol):
    """An open file that can be appended to or truncated. The write position is the end of the last write or truncation."""

    def write(self, data: bytes | memoryview) -> int:
        """Append `data` and return the number of bytes written, which may be short if the disk is nearly full."""
        ...

    def preallocate(self, size: int) -> None:
        """Preallocate up to `size` zero bytes after the write position, without moving it.

        Later writes overwrite the zeros. Unused zeros remain part of the file until it is truncated.
        """
        ...

    def sync(self) -> None:
        """Flush the file's data and size to stable storage."""
        ...

    def truncate(self, size: int) -> None: ...

    def close(self) -> None: ...


class Disk(Protocol):
    """A directory of append-only files."""

    def path_of(self, name: str) -> str:
        """Return the full path of a file, for use in messages."""
        ...

    def names(self) -> list[str]: ...

    def read(self, name: str) -> bytes: ...

    def read_part(self, name: str, offset: int, size: int) -> bytes:
        """Read up to `size` bytes starting at `offset`."""
        ...

    def create(self, name: str) -> DiskFile:
        """Create and open a new file. Raises FileExistsError if it exists."""
        ...

    def open_for_append(self, name: str) -> DiskFile:
        """Open an existing file for appending."""
        ...

    def rename(self, old: str, new: str) -> None: ...

    def remove(self, name: str) -> None: ...

    def sync_names(self) -> None:
        """Sync the directory, making earlier creates, renames and removals durable."""
        ...


def os_error_text(error: OSError) -> str:
    """Return the text of an OSError without the errno and path, since callers add the path themselves."""
    return error.strerror or str(error)


def write_all(file: DiskFile, data: bytes) -> None:
    """Append all of `data`, continuing after short writes. On a full disk, the write after a short write raises the error."""
    rest = memoryview(data)
    while rest:
        written = file.write(rest)
        if written <= 0:
            raise OSError(errno.EIO, "the write made no progress")
        rest = rest[written:]


def remove_temporary(disk: Disk) -> None:
    """Remove temporary files left by a crash. Nothing refers to them, so failing to remove them is harmless."""
    for name in disk.names():
        if name.endswith(TEMPORARY_SUFFIX):
            disk.remove(name)


class SystemFile:
    """An append-only file on the real file system, accessed through a file descriptor. Tests substitute an in-memory one."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._end = os.fstat(descriptor).st_size

    def write(self, data: bytes | memoryview) -> int:
        written = os.pwrite(self._descriptor, data, self._end)
        self._end += written
        return written

    def preallocate(self, size: int) -> None:
        # Write real zeros: with fallocate, the first write to each block would still update file system metadata.
        os.pwrite(self._descriptor, bytes(size), self._end)

    def sync(self) -> None:
        os.fdatasync(self._descriptor)  # also syncs the size, which is needed to read the data back

    def truncate(self, size: int) -> None:
        os.ftruncate(self._descriptor, size)
        self._end = size

    def close(self) -> None:
        os.close(self._descriptor)


class SystemDisk:
    """A directory on the real file system that holds Raft log and snapshot files. Files are created with mode 0600."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def path_of(self, name: str) -> str:
        return str(self._path / name)

    def names(self) -> list[str]:
        return sorted(os.listdir(self._path))

    def read(self, name: str) -> bytes:
        return (self._path / name).read_bytes()

    def read_part(self, name: str, offset: int, size: int) -> bytes:
        with (self._path / name).open("rb", buffering=0) as file:
            file.seek(offset)
            return file.read(size)

    def create(self, name: str) -> SystemFile:
        return self._open(name, os.O_CREAT | os.O_EXCL)

    def open_for_append(self, name: str) -> SystemFile:
        return self._open(name, 0)

    def rename(self, old: str, new: str) -> None:
        os.rename(self._path / old, self._path / new)

    def remove(self, name: str) -> None:
        os.unlink(self._path / name)

    def sync_names(self) -> None:
        sync_directory(self._path)

    def _open(self, name: str, flags: int) -> SystemFile:
        flags |= os.O_WRONLY | os.O_CLOEXEC | os.O_NOFOLLOW
        return SystemFile(os.open(self._path / name, flags, 0o600))


def sync_directory(path: Path) -> None:
    """Fsync the directory `path`, making its entries durable."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
