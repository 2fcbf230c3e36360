"""Tells the closing of a scratch database from a write to it.

SQLite writes its log into the database when the last connection closes, and deletes the log. A descriptor still shows when the
deleted log was written, and when it was deleted.
"""

from __future__ import annotations

import os
import threading
import weakref

MAX_LOGS = 8


class StartLogs:
    """The write-ahead logs of one container that only its start has written, by their databases' paths."""

    def __init__(self) -> None:
        self._descriptors: dict[str, int] = {}
        self._lock = threading.Lock()
        weakref.finalize(self, _close, self._descriptors)

    def hold(self, database: str, name: str, folder: int) -> None:
        """Remember the log `name` in an open folder. Raises OSError."""
        with self._lock:
            if database not in self._descriptors and len(self._descriptors) < MAX_LOGS:
                self._descriptors[database] = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=folder)

    def explains(self, database: str, found: os.stat_result, since: int) -> bool:
        """Return True if a database's last change came from a log that nothing has written after `since`."""
        if (descriptor := self._descriptors.get(database)) is None:
            return False
        log = os.fstat(descriptor)
        return not log.st_nlink and log.st_mtime_ns <= since and found.st_ctime_ns <= log.st_ctime_ns


def _close(descriptors: dict[str, int]) -> None:
    for descriptor in descriptors.values():
        os.close(descriptor)
