"""Free-space checks that keep image downloads from filling the disk."""

from __future__ import annotations

import errno
import os

FULL = (errno.ENOSPC, errno.EDQUOT)
"""Error numbers for a full disk and an exceeded quota."""

_KEPT_FREE = 50
"""Divisor for the share of the disk that must stay free: 1/50, or 2%."""

_LOOK_BYTES, _LOOK_ENTRIES = 16 << 20, 1024
"""Bytes and number of writes allowed between two free-space checks."""


class Room:
    """Guard that stops writes before a directory's file system fills up."""

    def __init__(self, folder: str) -> None:
        self._folder = folder
        self._bytes = self._entries = 0
        self.take(_LOOK_BYTES)

    def take(self, size: int) -> None:
        """Check free space before writing `size` bytes. Raises OSError(ENOSPC)."""
        self._bytes += size
        self._entries += 1
        if self._bytes < _LOOK_BYTES and self._entries < _LOOK_ENTRIES:
            return
        disk = os.statvfs(self._folder)
        free = disk.f_bavail - disk.f_blocks // _KEPT_FREE
        if free * disk.f_frsize < size or (disk.f_files and disk.f_favail < max(disk.f_files // _KEPT_FREE, _LOOK_ENTRIES)):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self._bytes = self._entries = 0
