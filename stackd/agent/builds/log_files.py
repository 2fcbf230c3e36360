"""The files in which a builder keeps the logs of its builds. All functions block.

    DIRECTORY/STACK_HASH/STARTED_AT/
      attempt      the `BuildAttempt`
      NUMBER.log   a segment: consecutive lines from that number on, each after its time

A long log loses segments from its middle, so that both its first steps and its error stay.
"""

from __future__ import annotations

import hashlib
import os
import shutil
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from stackd.api.agent.build_logs import BuildAttempt, BuildLine, BuildLines
from stackd.base.records import decoder, encode
from stackd.base.time import Instant
from stackd.util.files import write_atomic

SEGMENT_BYTES = 256 << 10
FIRST_SEGMENTS = 4
LAST_SEGMENTS = 12

TOTAL_BYTES = 64 << 20
MIN_LOG_BYTES = 128 << 10
"""Size that a shorter log counts as, which limits the number of logs."""

_decode_attempt = decoder(BuildAttempt).decode


def stack_folder(directory: Path, stack: str) -> Path:
    return directory / hashlib.sha256(stack.encode()).hexdigest()[:32]


class LogFile:
    """One log. Its methods raise OSError."""

    def __init__(self, directory: Path, stack: str, started_at: Instant) -> None:
        self._folder = stack_folder(directory, stack) / str(started_at)
        self._segment = 0
        self._segment_bytes = 0
        self._next_line: int | None = None

    def describe(self, attempt: BuildAttempt) -> None:
        """Create the log or replace its heading, and make its lines durable."""
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        for segment in self._segments():
            with self._path(segment).open("rb") as file:
                os.fsync(file.fileno())
        write_atomic(self._folder / "attempt", encode(attempt), mode=0o600, durable=True)

    def append(self, first_line: int, lines: Sequence[BuildLine]) -> None:
        """Add lines. After a gap or a failed write, they begin a new segment."""
        if first_line != self._next_line:
            self._begin_segment(first_line)
        self._next_line = None
        data = bytearray()
        for number, line in enumerate(lines, first_line):
            if self._segment_bytes + len(data) >= SEGMENT_BYTES:
                self._write(data)
                data.clear()
                self._begin_segment(number)
            data += f"{line.at} {line.text}\n".encode(errors="replace")
        self._write(data)
        self._next_line = first_line + len(lines)

    def read(self, first_line: int) -> BuildLines:
        """Return the next lines from `first_line` on, up to the end of their segment."""
        segments = self._segments()
        begun = [segment for segment in segments if segment <= first_line]
        for segment in segments[max(len(begun) - 1, 0) :]:
            with suppress(FileNotFoundError):  # the log has just outgrown it
                whole_lines = self._path(segment).read_bytes().split(b"\n")[:-1]
                if unread := whole_lines[max(first_line - segment, 0) :]:
                    return BuildLines(lines=tuple(map(_parse_line, unread)), omitted=max(segment - first_line, 0))
        return BuildLines()

    def _begin_segment(self, first_line: int) -> None:
        self._segment = first_line
        self._segment_bytes = 0
        self._path(first_line).write_bytes(b"")
        for segment in self._segments()[FIRST_SEGMENTS:-LAST_SEGMENTS]:
            self._path(segment).unlink()

    def _write(self, data: bytearray) -> None:
        with self._path(self._segment).open("ab") as file:
            self._segment_bytes += file.write(data)

    def _segments(self) -> list[int]:
        return sorted(int(path.stem) for path in self._folder.iterdir() if path.stem.isdecimal())

    def _path(self, segment: int) -> Path:
        return self._folder / f"{segment}.log"


def _parse_line(data: bytes) -> BuildLine:
    time, _, text = data.partition(b" ")
    at = int(time) if time.isdigit() else 0  # a power cut can leave zeros
    return BuildLine(at=Instant(at), text=text.decode(errors="replace"))


def list_attempts(directory: Path, stack: str) -> list[BuildAttempt]:
    """Return the headings of a stack's readable logs, oldest first."""
    attempts = []
    for path in sorted(stack_folder(directory, stack).glob("*/attempt")):
        with suppress(OSError, msgspec.DecodeError):
            attempts.append(_decode_attempt(path.read_bytes()))
    return attempts


def trim_logs(directory: Path) -> None:
    """Remove the oldest logs of the stack that has most, until all fit. A busy stack thus costs a quiet one nothing."""
    stacks = [{log: _counted_bytes(log) for log in folder.iterdir()} for folder in directory.glob("*")]
    while sum(sum(sizes.values()) for sizes in stacks) > TOTAL_BYTES:
        largest = max(stacks, key=lambda sizes: sum(sizes.values()))
        oldest = min(largest)
        del largest[oldest]
        shutil.rmtree(oldest if largest else oldest.parent)


def _counted_bytes(log: Path) -> int:
    return max(sum(path.stat().st_size for path in log.iterdir()), MIN_LOG_BYTES)
