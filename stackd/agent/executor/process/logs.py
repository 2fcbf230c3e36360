"""Reader for a task's log, safe against concurrent writes and rotation. See `monitor.log_file` for the format.

Only one block of lines, or the requested tail, is held in memory. Following a log uses inotify on the task directory instead of
polling.
"""

from __future__ import annotations

import asyncio
import ctypes
import os
from collections.abc import AsyncIterator, Iterator, Sequence
from pathlib import Path
from typing import BinaryIO

from stackd.agent.executor.log_files import FilePart, LogFiles, LogFormat
from stackd.agent.executor.process.monitor_client import MonitorClient
from stackd.api.agent.logs import LogLine
from stackd.base.time import Instant

_READ_BYTES = 1 << 15
"""Size of one log read. Parsing this much (about a thousand short lines) blocks the event loop for only milliseconds."""

_BLOCK_LINES, _BLOCK_BYTES = 64, 1 << 18
"""Maximum lines and bytes per message when sending a log's tail, so that heartbeats on the same stream aren't delayed."""

_IN_MODIFY, _IN_CREATE = 0x2, 0x100
_STREAMS = {b"o": "stdout", b"e": "stderr"}


async def read_log(
    directory: Path, monitor: MonitorClient | None, *, tail: int, since: Instant
) -> AsyncIterator[Sequence[LogLine]]:
    """Yield the last `tail` lines (all if negative) of a task's log that are not older than `since`.

    If `monitor`, the client for the task's supervising process, is given, follow the log until that process exits.
    """
    reader = _RotatingLogReader(directory)
    try:
        if tail >= 0:
            for part in _in_blocks(await asyncio.to_thread(reader.last_lines, tail, since)):
                yield part
        elif monitor is None:
            for block in reader.present_blocks(since):
                yield block
        if monitor is None:
            return
        with _InotifyWatcher(directory) as wakeups:
            while True:
                last = not monitor.running  # a read after the monitor's exit is complete
                for block in reader.blocks(since):
                    yield block
                if last:
                    return
                await wakeups.next(monitor)
    finally:
        reader.close()


def _in_blocks(lines: Sequence[LogLine]) -> Iterator[Sequence[LogLine]]:
    start = size = 0
    for end, line in enumerate(lines, start=1):
        size += len(line.line)
        if size >= _BLOCK_BYTES or end - start == _BLOCK_LINES or end == len(lines):
            yield lines[start:end]
            start, size = end, 0


class _RotatingLogReader:
    """Incremental reader of the rotated log files, from `log.N` down to `log`."""

    def __init__(self, directory: Path) -> None:
        self._files = LogFiles(directory / "log", LogFormat.LINES)
        self._file: BinaryIO | None = None
        self._following: BinaryIO | None = None
        self._rest = b""

    def last_lines(self, count: int, since: Instant) -> list[LogLine]:
        """Return the last `count` lines, which are read from the end. `blocks` then continues after them."""
        found: list[LogLine] = []
        with self._files.opened() as parts:
            if not parts:
                return []
            parts[-1] = newest = _complete_lines(parts[-1])
            for chunk in _chunks_from_end(parts):
                lines = _parse_all(chunk.split(b"\n")[:-1], Instant(0))
                recent = [line for line in lines if line.at >= since]
                found += reversed(recent)
                if len(found) >= count or (lines and not recent):
                    break
            self._file = os.fdopen(os.dup(newest.file.fileno()), "rb")
            self._file.seek(newest.end)
        return found[:count][::-1]

    def present_blocks(self, since: Instant) -> Iterator[list[LogLine]]:
        """Yield blocks of the lines that the log has now."""
        with self._files.opened() as parts:
            for part in parts:
                for chunk in part.chunks(_READ_BYTES):
                    yield _parse_all(chunk.split(b"\n")[:-1], since)

    def blocks(self, since: Instant) -> Iterator[list[LogLine]]:
        """Yield blocks of the complete lines written since the previous call."""
        while True:
            self._open_following()  # first, because a file with a successor is complete
            while self._file is not None and (data := self._file.read(_READ_BYTES)):
                *whole, self._rest = (self._rest + data).split(b"\n")
                yield _parse_all(whole, since)
            if self._following is None:
                return
            _close(self._file)
            self._file, self._following, self._rest = self._following, None, b""

    def close(self) -> None:
        _close(self._file)
        _close(self._following)

    def _open_following(self) -> None:
        """Open the file after the current one, if there is one, or the oldest file if the current one has been deleted."""
        for file in self._files.open_newest_first():
            if self._file is not None and os.path.sameopenfile(file.fileno(), self._file.fileno()):
                file.close()
                return
            _close(self._following)
            self._following = file


def _close(file: BinaryIO | None) -> None:
    if file is not None:
        file.close()


def _complete_lines(part: FilePart) -> FilePart:
    """Return a file's part without the line that is still being written."""
    end = part.end
    while end > part.start:
        start = max(part.start, end - _READ_BYTES)
        if (newline := os.pread(part.file.fileno(), end - start, start).rfind(b"\n")) >= 0:
            return part._replace(end=start + newline + 1)
        end = start
    return part._replace(end=part.start)


def _chunks_from_end(parts: Sequence[FilePart]) -> Iterator[bytes]:
    """Yield chunks of whole lines, the newest chunk first."""
    for part in reversed(parts):
        size = _READ_BYTES
        while part.start < part.end:
            last = part.last(size)
            yield os.pread(last.file.fileno(), last.end - last.start, last.start)
            size = _READ_BYTES if last.start < last.end else 2 * size  # no line begins there
            part = part._replace(end=last.start)


def _parse_all(texts: Sequence[bytes], since: Instant) -> list[LogLine]:
    return [line for text in texts if (line := _parse(text)) is not None and line.at >= since]


def _parse(text: bytes) -> LogLine | None:
    """Parse a log line. Return None for a partial line left by a host crash."""
    at, _, rest = text.partition(b" ")
    stream = _STREAMS.get(rest[:1])
    if stream is None or not at.isdigit():
        return None
    return LogLine(at=Instant(int(at)), stream=stream, line=rest[2:])


class _InotifyWatcher:
    """inotify(7) watcher for writes in a directory."""

    def __init__(self, directory: Path) -> None:
        libc = ctypes.CDLL(None, use_errno=True)
        self._descriptor = libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        if self._descriptor < 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        libc.inotify_add_watch(self._descriptor, os.fsencode(directory), _IN_MODIFY | _IN_CREATE)
        self._written = asyncio.Event()

    def __enter__(self) -> _InotifyWatcher:
        asyncio.get_running_loop().add_reader(self._descriptor, self._drain)
        return self

    def __exit__(self, *_: object) -> None:
        asyncio.get_running_loop().remove_reader(self._descriptor)
        os.close(self._descriptor)

    async def next(self, monitor: MonitorClient) -> None:
        """Wait until a file in the log directory is written, or the process that supervises the task and writes its log
        exits.
        """
        waits = [asyncio.ensure_future(self._written.wait()), asyncio.ensure_future(monitor.ended())]
        try:
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for wait in waits:
                wait.cancel()
        self._written.clear()

    def _drain(self) -> None:
        try:
            os.read(self._descriptor, 65536)
        except BlockingIOError:
            pass
        self._written.set()
