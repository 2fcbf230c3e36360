"""Records the output of a node's builds, and reads it for the leader. A log that can't be written fails no build."""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from msgspec.structs import replace

from stackd.agent.builds.log_files import LogFile, list_attempts, trim_logs
from stackd.api.agent.build_logs import (
    AttemptState,
    BuildAttempt,
    BuildAttempts,
    BuildLabel,
    BuildLine,
    BuildLines,
    BuildLinesRequest,
)
from stackd.base.errors import StackdError
from stackd.base.time import Instant
from stackd.util.retry import wait_event

log = logging.getLogger(__name__)

LINE_LENGTH = 2000
FLUSH_SECONDS = 0.2
UNWRITTEN_LINES = 10_000
"""Number of lines that wait for a slow or full disk. Older ones are dropped, and readers are told."""


class _Recording:
    """The log of the running build. Its heading says that it was interrupted, until it has a result."""

    def __init__(self, directory: Path, label: BuildLabel) -> None:
        self.attempt = BuildAttempt(label=label, started_at=Instant(time.time_ns()))
        self._directory = directory
        self._file = LogFile(directory, label.stack, self.attempt.started_at)
        self._described: BuildAttempt | None = None
        self._unwritten: deque[BuildLine] = deque(maxlen=UNWRITTEN_LINES)
        self._line_count = 0
        self._ended = asyncio.Event()

    def add(self, text: str) -> None:
        for line in text.split("\n"):
            self._unwritten.append(BuildLine(at=Instant(time.time_ns()), text=line[:LINE_LENGTH]))
            self._line_count += 1

    def end(self, state: AttemptState, last_line: str) -> None:
        self.add(last_line)
        self.attempt = replace(self.attempt, state=state)
        self._ended.set()

    async def write_until_ended(self) -> None:
        is_last = False
        while not is_last:
            await wait_event(self._ended, FLUSH_SECONDS)
            is_last = self._ended.is_set()
            try:
                await self._flush()
            except (OSError, StackdError) as error:  # the lines wait for the next round
                if is_last:
                    log.warning("failed to keep the log of a build: stack=%s reason=%s", self.attempt.label.stack, error)

    async def _flush(self) -> None:
        lines = tuple(self._unwritten)
        end = self._line_count
        if lines or self._described is None:
            await asyncio.to_thread(self._write, self.attempt, end - len(lines), lines)
        while len(self._unwritten) > self._line_count - end:
            self._unwritten.popleft()

    def _write(self, attempt: BuildAttempt, first_line: int, lines: Sequence[BuildLine]) -> None:
        if self._described is None:
            self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            trim_logs(self._directory)
            self._described = self._describe(replace(attempt, state=AttemptState.INTERRUPTED))
        self._file.append(first_line, lines)
        if attempt != self._described:
            self._described = self._describe(attempt)

    def _describe(self, attempt: BuildAttempt) -> BuildAttempt:
        self._file.describe(attempt)
        return attempt


class BuildLogs:
    """The logs in `directory`. One build is recorded at a time."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._recording: _Recording | None = None

    @asynccontextmanager
    async def recording(self, label: BuildLabel | None) -> AsyncIterator[None]:
        """Keep the lines that are added during the block, and how it ends. Without a `label`, nothing is kept."""
        if label is None:
            yield
            return
        recording = self._recording = _Recording(self._directory, label)
        writing = asyncio.create_task(recording.write_until_ended())
        try:
            yield
        except asyncio.CancelledError:
            recording.end(AttemptState.INTERRUPTED, "the build was interrupted, because the daemon stopped")
            raise
        except Exception as error:
            is_unwanted = isinstance(error, StackdError) and error.code == "build.unwanted"
            recording.end(AttemptState.INTERRUPTED if is_unwanted else AttemptState.FAILED, str(error))
            raise
        else:
            recording.end(AttemptState.BUILT, "the image was built")
        finally:
            await writing
            self._recording = None

    def add(self, line: str) -> None:
        if self._recording is not None:
            self._recording.add(line)

    async def attempts(self, stack: str) -> BuildAttempts:
        running = self._running_since()
        try:
            found = await asyncio.to_thread(list_attempts, self._directory, stack)
        except OSError as error:
            return BuildAttempts(error=str(error))
        for index, attempt in enumerate(found):
            if attempt.started_at in (running, self._running_since()):
                found[index] = replace(attempt, state=AttemptState.BUILDING)
        return BuildAttempts(items=tuple(found))

    async def read(self, request: BuildLinesRequest) -> BuildLines:
        has_ended = request.started_at != self._running_since()  # before the read, so that no last line is missed
        file = LogFile(self._directory, request.stack, request.started_at)
        try:
            page = await asyncio.to_thread(file.read, request.first_line)
        except FileNotFoundError:
            return BuildLines(error="the node doesn't have it")
        except OSError as error:
            return BuildLines(error=str(error))
        return replace(page, is_complete=has_ended and not page.lines)

    def _running_since(self) -> Instant | None:
        return self._recording.attempt.started_at if self._recording is not None else None
