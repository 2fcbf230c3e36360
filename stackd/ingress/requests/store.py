"""A folder of requests with a bounded size and age. Not thread-safe.

Each stack has its own files, and the stack with the most bytes loses its oldest file when the folder is full. So a flood only
displaces the requests of its own stack. An empty file records up to which time that has happened.
"""

from __future__ import annotations

import logging
import os
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from urllib.parse import quote, unquote

import msgspec

from stackd.base.time import HOUR, Instant
from stackd.ingress.requests.records import KEPT_FOR, Gap, GapCause, KeptRequest

log = logging.getLogger(__name__)

MAX_BYTES = 64 * 1024 * 1024
SEGMENT_BYTES = 256 * 1024
SEGMENT_SPAN = 6 * HOUR
"""A file gets no more lines after this time, so none stays on the disk much longer than KEPT_FOR."""

_BLOCK_BYTES = 4096
_FILE_NAME = re.compile(r"(\d+|displaced)-(.*)\.jsonl")

_encode_lines = msgspec.json.Encoder().encode_lines
_decoder: msgspec.json.Decoder[KeptRequest | Gap] = msgspec.json.Decoder(KeptRequest | Gap)


@dataclass(frozen=True, slots=True)
class Segment:
    """A file with the lines of one stack. None of its requests has arrived after `written_at`."""

    path: Path
    stack: str
    created_at: Instant
    written_at: Instant
    size: int

    @property
    def disk_bytes(self) -> int:
        return (self.size // _BLOCK_BYTES + 1) * _BLOCK_BYTES

    def read(self) -> Iterator[KeptRequest | Gap]:
        """Yield the file's records, except for a line that a crash has left unfinished. Safe in any thread."""
        try:
            lines = self.path.read_bytes().splitlines()
        except FileNotFoundError:  # displaced meanwhile
            return
        for line in lines:
            try:
                yield _decoder.decode(line)
            except msgspec.DecodeError, UnicodeError:
                continue


class RequestStore:
    """The files in `folder`, which is created with the first line. Changes raise OSError."""

    def __init__(self, folder: Path, max_bytes: int = MAX_BYTES) -> None:
        self._folder = folder
        self._max_bytes = max_bytes
        self._segments: dict[Path, Segment] = {}
        """Oldest first."""
        self._open: dict[str, Path] = {}
        """The file that each stack appends to. One of an earlier process may end in half a line, and is left alone."""
        self._displaced: dict[str, Instant] = {}
        self._bytes = Counter[str]()
        self._load()

    def segments(self) -> list[Segment]:
        return list(self._segments.values())

    def gaps(self) -> Iterator[Gap]:
        """Yield a gap for each stack that has lost requests before their time."""
        for stack, until in self._displaced.items():
            yield Gap(cause=GapCause.NO_ROOM, stack=stack, service=None, since=Instant(0), until=until, count=0)

    def append(self, stack: str, records: Sequence[KeptRequest | Gap], now: Instant) -> None:
        segment = self._segment_to_extend(stack, now)
        data = _encode_lines(records)
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        with open(segment.path, "ab", buffering=0, opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
            self._put(segment)
            written = file.write(data)
        self._put(replace(segment, written_at=max(now, segment.written_at), size=segment.size + written))
        if written < len(data):
            del self._open[stack]
            raise OSError(f"{segment.path} took only {written} of {len(data)} bytes")
        while self._bytes.total() > self._max_bytes:
            self._displace_oldest(max(self._bytes, key=self._bytes.__getitem__))

    def expire(self, now: Instant) -> None:
        self._remove_until(now - KEPT_FOR)

    def clear(self) -> None:
        self._remove_until(float("inf"))

    def _load(self) -> None:
        segments = []
        for path in self._folder.glob("*.jsonl"):
            if (name := _FILE_NAME.fullmatch(path.name)) is None:
                continue
            try:
                status = path.stat()
            except OSError as error:  # must not keep the node from starting
                log.warning("cannot read kept requests: file=%s error=%s", path, error)
                continue
            stack = unquote(name[2])
            if name[1].isdecimal():
                segments.append(Segment(path, stack, Instant(int(name[1])), Instant(status.st_mtime_ns), status.st_size))
            else:
                self._displaced[stack] = Instant(status.st_mtime_ns)
        for segment in sorted(segments, key=lambda segment: segment.created_at):
            self._put(segment)

    def _segment_to_extend(self, stack: str, now: Instant) -> Segment:
        segment = self._segments.get(self._open[stack]) if stack in self._open else None
        if segment is not None and segment.size < SEGMENT_BYTES and 0 <= now - segment.created_at < SEGMENT_SPAN:
            return segment
        number = int(now)
        while self._path(number, stack) in self._segments:
            number += 1
        self._open[stack] = self._path(number, stack)
        return Segment(self._open[stack], stack, now, now, 0)

    def _path(self, prefix: int | str, stack: str) -> Path:
        return self._folder / f"{prefix}-{quote(stack, safe='')}.jsonl"

    def _put(self, segment: Segment) -> None:
        if (before := self._segments.get(segment.path)) is not None:
            self._bytes[segment.stack] -= before.disk_bytes
        self._segments[segment.path] = segment
        self._bytes[segment.stack] += segment.disk_bytes

    def _remove(self, segment: Segment) -> None:
        segment.path.unlink(missing_ok=True)
        del self._segments[segment.path]
        self._bytes[segment.stack] -= segment.disk_bytes
        if not self._bytes[segment.stack]:
            del self._bytes[segment.stack]
            self._open.pop(segment.stack, None)

    def _displace_oldest(self, stack: str) -> None:
        oldest = next(segment for segment in self._segments.values() if segment.stack == stack)
        self._remove(oldest)
        until = self._displaced[stack] = max(oldest.written_at, self._displaced.get(stack, Instant(0)))
        marker = self._path("displaced", stack)
        with suppress(OSError):  # the lines have been written, and this process knows of the gap
            marker.touch(0o600)
            os.utime(marker, ns=(until, until))

    def _remove_until(self, time: float) -> None:
        for segment in [segment for segment in self._segments.values() if segment.written_at < time]:
            self._remove(segment)
        for stack in [stack for stack, until in self._displaced.items() if until < time]:
            self._path("displaced", stack).unlink(missing_ok=True)
            del self._displaced[stack]
