"""The location and format of a task's log files, so that they can be read and archived directly, without asking the container
runtime.
"""

from __future__ import annotations

import enum
import os
import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, NamedTuple


class LogFormat(enum.StrEnum):
    """The format of a log file. The values are file names in the log archive."""

    LINES = "log"
    """Written by `monitor.log_file`."""
    JSON = "json"
    """Written by Docker's `json-file` driver."""
    JSON_TERMINAL = "json-tty"
    """The same for a container with a terminal, whose lines end with CRLF."""


class FilePart(NamedTuple):
    """The lines of an open log file that begin between two offsets."""

    file: BinaryIO
    start: int
    end: int

    def last(self, size: int) -> FilePart:
        """Return the lines that begin in the last `size` bytes."""
        if self.end - size <= self.start:
            return self
        self.file.seek(self.end - size - 1)
        self.file.readline()
        return self._replace(start=min(self.file.tell(), self.end))

    def chunks(self, size: int) -> Iterator[bytes]:
        """Yield the lines in chunks of about `size` bytes."""
        self.file.seek(self.start)
        while (left := self.end - self.file.tell()) > 0 and (chunk := self.file.read(min(size, left))):
            yield chunk if chunk.endswith(b"\n") else chunk + self.file.readline()


@dataclass(frozen=True, slots=True)
class LogFiles:
    """A log whose newest file is `path`, and whose older files are `path.1`, `path.2` and so on."""

    path: Path
    format: LogFormat

    def newest_first(self) -> list[Path]:
        """Return the files of this rotated log that exist now, newest first."""
        pattern = re.compile(rf"{re.escape(self.path.name)}(?:\.(\d+))?")
        try:
            names = os.listdir(self.path.parent)
        except FileNotFoundError:
            return []
        numbered = sorted((int(found[1] or 0), name) for name in names if (found := pattern.fullmatch(name)))
        return [self.path.with_name(name) for _, name in numbered]

    @contextmanager
    def opened(self, modified_since: int = 0) -> Iterator[list[FilePart]]:
        """Open the files as they are now, oldest first. Later lines are left out, so that reading ends even if the task writes
        faster.
        """
        by_inode: dict[int, FilePart] = {}  # a rotation meanwhile shows a file under two names
        with ExitStack() as closing:
            for file in map(closing.enter_context, self.open_newest_first()):
                stat = os.fstat(file.fileno())
                if stat.st_mtime_ns >= modified_since:
                    by_inode.pop(stat.st_ino, None)
                    by_inode[stat.st_ino] = FilePart(file, 0, stat.st_size)
            yield list(reversed(by_inode.values()))

    def open_newest_first(self) -> Iterator[BinaryIO]:
        """Open each file of a log that may be rotated meanwhile. The caller closes them.

        Rotation only raises a file's number, so counting upwards misses no file, unlike a listing of the directory. A file may
        come more than once; its last place is the right one.
        """
        number, end = 0, len(self.newest_first()) + 1
        while number <= end:
            try:
                file = (self.path.with_name(f"{self.path.name}.{number}") if number else self.path).open("rb")
            except FileNotFoundError:
                pass  # a rotation in progress leaves one gap
            else:
                end = max(end, number + 2)
                yield file
            number += 1
