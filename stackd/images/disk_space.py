"""Free-space checks that keep image downloads from filling the disk."""

from __future__ import annotations

import errno
import os

DISK_FULL_ERRNOS = (errno.ENOSPC, errno.EDQUOT)
"""Error numbers for a full disk and an exceeded quota."""

_RESERVE_DIVISOR = 50
"""Divisor for the share of the disk that must stay free: 1/50, or 2%."""

_CHECK_INTERVAL_BYTES, _CHECK_INTERVAL_WRITES = 16 << 20, 1024
"""Bytes and number of writes allowed between two free-space checks."""


class DiskSpaceGuard:
    """Guard that stops writes before a directory's file system fills up."""

    def __init__(self, folder: str) -> None:
        self._folder = folder
        self._bytes = self._entries = 0
        self.reserve(_CHECK_INTERVAL_BYTES)

    def reserve(self, size: int) -> None:
        """Count `size` bytes that are about to be written, and periodically check that 2% of the disk would stay free. Raises
        OSError(ENOSPC) if not.
        """
        self._bytes += size
        self._entries += 1
        if self._bytes < _CHECK_INTERVAL_BYTES and self._entries < _CHECK_INTERVAL_WRITES:
            return
        disk = os.statvfs(self._folder)
        free = disk.f_bavail - disk.f_blocks // _RESERVE_DIVISOR
        if free * disk.f_frsize < size or (
            disk.f_files and disk.f_favail < max(disk.f_files // _RESERVE_DIVISOR, _CHECK_INTERVAL_WRITES)
        ):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self._bytes = self._entries = 0
