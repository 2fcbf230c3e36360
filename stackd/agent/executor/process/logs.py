"""Reader for a task's log, safe against concurrent writes and rotation. See `monitor.log_file` for the format.

Only one block of lines, or the requested tail, is held in memory. Following a log uses inotify on the task directory instead of
polling.
"""

from __future__ import annotations

import asyncio
import ctypes
import os
from collections import deque
from collections.abc import AsyncIterator, Iterator, Sequence
from itertools import chain
from pathlib import Path
from typing import BinaryIO

from stackd.agent.executor.log_files import LogFiles, LogFormat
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
            # Finding the tail requires reading the whole log, but only the last lines are kept.
            found = await asyncio.to_thread(lambda: tuple(deque(chain.from_iterable(reader.blocks(since)), maxlen=tail)))
            for part in _in_blocks(found):
                yield part
            if monitor is None:
                return
        with _InotifyWatcher(directory) as wakeups:
            while True:
                last = monitor is None or not monitor.running  # a read after the monitor's exit is complete
                for block in reader.blocks(since):
                    yield block
                if monitor is None or last:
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

    def blocks(self, since: Instant) -> Iterator[list[LogLine]]:
        """Yield blocks of the complete lines written since the previous call."""
        while True:
            self._open_following()  # first, because a file with a successor is complete
            while self._file is not None and (data := self._file.read(_READ_BYTES)):
                *whole, self._rest = (self._rest + data).split(b"\n")
                yield [line for text in whole if (line := _parse(text)) is not None and line.at >= since]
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
