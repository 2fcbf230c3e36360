"""The two files of a copy: its data, and DRBD's metadata.

Both are fully written, so that no write to the mirror has to allocate a block. They grow only by appended zeros, so their sizes
say how much is written, also after a crash.
"""

from __future__ import annotations

import errno
import mmap
import os
import shutil
import threading
from contextlib import suppress
from pathlib import Path

from stackd.drbd.status import Metadata, parse_metadata
from stackd.util.files import sync_directory

MIB = 1 << 20

METADATA_BYTES = 65 * MIB
"""Enough for 2 TiB of data. The size is fixed, because drbdmeta doesn't recognize metadata whose file has grown."""

SPARE_BYTES = 128 * MIB
"""The space that a copy leaves free, so that its node can go on working."""

_BLOCK_BYTES = 4096
_CHUNK_BYTES = 4 * MIB
"""The size of one append. Writes to the mirror wait for it, since it locks the file."""


class CopyFiles:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.data = directory / "data"
        self.metadata = directory / "metadata"

    def reserved_bytes(self) -> int:
        """Return the largest size that the files can hold."""
        return _size(self.data) if _size(self.metadata) >= METADATA_BYTES else 0

    def read_metadata(self) -> Metadata | None:
        """Return the metadata, or None if it is missing or unreadable, or if a part of the data is missing."""
        try:
            metadata = self._read_superblock()
            return metadata if metadata is not None and metadata.size_bytes <= self.reserved_bytes() else None
        except OSError:
            return None

    def reserve(self, size_bytes: int, stop: threading.Event) -> None:
        """Extend the files to hold `size_bytes`, unless `stop` is set first. A failure gives the new space back."""
        metadata = self._read_superblock()
        if metadata is not None and metadata.size_bytes > self.reserved_bytes():
            # Zeros in place of the missing data would make a damaged copy look intact.
            self.metadata.unlink()
            sync_directory(self.directory)
        sizes = {self.metadata: METADATA_BYTES, self.data: size_bytes}
        needed = sum(max(0, size - _size(path)) for path, size in sizes.items()) + SPARE_BYTES
        free = shutil.disk_usage(self.directory).free
        if free < needed:
            raise OSError(errno.ENOSPC, f"{self.directory} has {free // MIB} MiB free, and the copy needs {needed // MIB} MiB")
        for path, size in sizes.items():
            _append_zeros(path, size, stop)
        sync_directory(self.directory)

    def remove(self) -> None:
        self.metadata.unlink(missing_ok=True)
        self.data.unlink(missing_ok=True)

    def _read_superblock(self) -> Metadata | None:
        try:
            descriptor = os.open(self.metadata, os.O_RDONLY | os.O_DIRECT | os.O_CLOEXEC)
        except FileNotFoundError:
            return None
        try:
            with mmap.mmap(-1, _BLOCK_BYTES) as block:  # direct I/O needs aligned memory
                return parse_metadata(block[: os.readv(descriptor, [block])])
        finally:
            os.close(descriptor)


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def _append_zeros(path: Path, size_bytes: int, stop: threading.Event) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_DIRECT | os.O_CLOEXEC, 0o600)
    try:
        start = position = os.fstat(descriptor).st_size
        try:
            with mmap.mmap(-1, _CHUNK_BYTES) as zeros:
                while position < size_bytes and not stop.is_set():
                    with memoryview(zeros)[: size_bytes - position] as chunk:
                        position += os.pwrite(descriptor, chunk, position)
            os.fsync(descriptor)
        except OSError:
            with suppress(OSError):
                os.ftruncate(descriptor, start)
            raise
    finally:
        os.close(descriptor)
