"""Filtering of a task's log by time, stream and pattern."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing
from typing import Protocol

from stackd.api.agent.logs import LogFilter, LogLine
from stackd.base.time import Instant
from stackd.util.line_pattern import LinePattern
from stackd.util.merge import in_batches

SEARCH_THREADS = ThreadPoolExecutor(2, thread_name_prefix="log-search")
"""The threads that search logs. Searches have their own, so that slow patterns can't delay the work on tasks."""

LineBlocks = AsyncGenerator[Sequence[LogLine]]


class ReadLog(Protocol):
    """A function that reads the log of one task, with the signature of `Controller.logs`."""

    def __call__(self, *, follow: bool, tail: int, since: Instant) -> AsyncIterator[Sequence[LogLine]]: ...


class LineMatcher:
    """The compiled time range and pattern of a `LogFilter`. Raises Refused if the pattern is invalid."""

    def __init__(self, wanted: LogFilter) -> None:
        self.since = Instant(wanted.since_ns)
        self.until = Instant(wanted.until_ns or 1 << 64)
        self.needs_scan = bool(wanted.grep or wanted.until_ns or wanted.only_stderr)
        """True if the filter is more than what `ReadLog` can do by itself."""
        self._pattern = LinePattern(wanted.grep) if wanted.grep else None
        self._only_stderr = wanted.only_stderr

    def covers(self, line: LogLine) -> bool:
        """Return True if a line is in the time range, and of a wanted stream."""
        return self.since <= line.at <= self.until and (line.stream == "stderr" or not self._only_stderr)

    def matching(self, texts: Sequence[bytes]) -> Iterable[int]:
        """Return the indexes of the log lines in `texts` that match the pattern. This may be slow, so call it in the thread
        pool SEARCH_THREADS.
        """
        return range(len(texts)) if self._pattern is None else self._pattern.matching(texts)

    async def select(self, block: Sequence[LogLine]) -> list[LogLine]:
        """Return the lines that are covered and match the pattern."""
        lines = list(filter(self.covers, block))
        if self._pattern is None or not lines:
            return lines
        found = self.matching([line.line for line in lines])
        return await asyncio.wrap_future(SEARCH_THREADS.submit(lambda: [lines[index] for index in found]))


async def read_matching(read: ReadLog, matcher: LineMatcher, *, follow: bool, tail: int) -> LineBlocks:
    """Yield the last `tail` lines of a log that `matcher` selects, and with `follow` also later ones. Empty blocks are yielded
    while lines are skipped.
    """
    since = matcher.since
    if matcher.needs_scan and tail > 0:
        last: deque[LogLine] = deque(maxlen=tail)
        async with aclosing(_closable(read(follow=False, tail=-1, since=since))) as blocks:
            async for block in blocks:
                last += await matcher.select(block)
                since = Instant(block[-1].at + 1) if block else since
                yield ()
        for batch in in_batches(tuple(last), lambda line: len(line.line)):
            yield batch
        if not follow:
            return
        tail = -1
    async with aclosing(_closable(read(follow=follow, tail=tail, since=since))) as blocks:
        async for block in blocks:
            yield await matcher.select(block) if matcher.needs_scan else block


async def _closable(blocks: AsyncIterator[Sequence[LogLine]]) -> LineBlocks:
    try:
        async for block in blocks:
            yield block
    finally:
        if isinstance(blocks, AsyncGenerator):
            await blocks.aclose()
