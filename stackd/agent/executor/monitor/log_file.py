"""Writer of a task's log. Each line is `NANOSECONDS o|e TEXT`; `log` is rotated to `log.1`, `log.2` and so on.

Lines longer than LINE_BYTES are split. A full disk must not stop the task, so output is then dropped, and the number
of lost lines is logged once space is available.
"""

from __future__ import annotations

import os
import time

LINE_BYTES = 1 << 20
"""Maximum length of a log line, on both executors."""


class NullLog:
    """Log writer that discards all output, for the `none` log driver."""

    def write(self, stream: str, data: bytes) -> None:
        pass

    def close(self) -> None:
        pass


class LogFile:
    """Appends a task's output to the file `log` in the current directory, and rotates that file when it is full."""

    def __init__(self, limit_bytes: int, files: int) -> None:
        """Open the log. `files` is the maximum number of log files, including the current file."""
        self._limit = limit_bytes
        self._files = files
        self._partial = {"o": b"", "e": b""}
        self._lost = 0
        self._descriptor, self._size = _new_file("log"), 0

    def write(self, stream: str, data: bytes) -> None:
        """Buffer output from `stream` ("o" or "e") and write the complete lines."""
        stamp = b"%d %s " % (time.time_ns(), stream.encode())
        *lines, rest = (self._partial[stream] + data).split(b"\n")
        while len(rest) > LINE_BYTES:
            lines.append(rest[:LINE_BYTES])
            rest = rest[LINE_BYTES:]
        self._partial[stream] = rest
        pieces = (line[at : at + LINE_BYTES] for line in lines for at in range(0, len(line) or 1, LINE_BYTES))
        self._append([stamp + piece + b"\n" for piece in pieces])

    def close(self) -> None:
        """Flush any incomplete last lines."""
        for stream, rest in self._partial.items():
            if rest:
                self._append([b"%d %s %s\n" % (time.time_ns(), stream.encode(), rest)])

    def _append(self, lines: list[bytes]) -> None:
        if not lines:
            return
        if self._lost:
            lines.insert(0, b"%d e (%d lines of output lost: no room on disk)\n" % (time.time_ns(), self._lost))
        data = b"".join(lines)
        try:
            if self._size and self._size + len(data) > self._limit:
                self._rotate()
            written = os.write(self._descriptor, data)
            self._size += written
            if written < len(data):  # disk full: remove the partial write
                self._size -= written
                os.ftruncate(self._descriptor, self._size)
                raise OSError
            self._lost = 0
        except OSError:
            self._lost += len(lines) - bool(self._lost)

    def _rotate(self) -> None:
        fresh = _new_file("log.new")  # create it first, so that a full disk changes nothing
        for number in range(self._files - 1, 0, -1):
            older = f"log.{number}"
            newer = f"log.{number - 1}" if number > 1 else "log"
            if os.path.exists(newer):
                os.replace(newer, older)
        os.replace("log.new", "log")
        os.close(self._descriptor)
        self._descriptor, self._size = fresh, 0


def _new_file(name: str) -> int:
    return os.open(name, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
