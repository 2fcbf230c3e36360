"""Searches log files a chunk at a time, so that memory use doesn't depend on their size. Running tasks may rotate the files."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Generator, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import chain
from typing import BinaryIO

from stackd.agent.executor.log_files import LogFiles, LogFormat
from stackd.agent.executor.log_formats import parse_chunks
from stackd.api.agent.log_filter import SEARCH_THREADS, LineBlocks, LineMatcher
from stackd.api.agent.logs import LogLine
from stackd.base.time import SECOND
from stackd.util.merge import BATCH_ITEMS

CHUNK_BYTES = 1 << 17

STEP_SECONDS = 0.1
"""Time for which a search keeps its thread while it finds few lines. Each step also costs a message to the manager."""

_MTIME_LAG = 2 * SECOND
"""Maximum lag of a file's modification time behind its last line. File systems round that time."""

_OpenFile = tuple[BinaryIO, int]
"""A file and its size when it was opened. Later lines are ignored, so that a search ends even if the task writes faster."""

Scan = Generator[Sequence[LogLine], None, None]


def scan(files: LogFiles, matcher: LineMatcher, tail: int = -1) -> Scan:
    """Yield the last `tail` lines (all if negative) that `matcher` selects, as one possibly empty block per chunk. Blocks on
    I/O. Raises OSError.
    """
    with _opened(files, matcher.since) as opened:
        start = excess = 0
        if tail >= 0:  # count backwards, a file at a time, until there are enough lines
            start, excess = len(opened), -tail
            while start and excess < 0:
                start -= 1
                for block in _matching(opened[start : start + 1], files.format, matcher):
                    excess += len(block)
                    yield ()
        for block in _matching(opened[start:], files.format, matcher):
            yield block[max(excess, 0) :]
            excess -= len(block)


async def in_search_thread(blocks: Scan) -> LineBlocks:
    """Yield the lines of a `scan` without blocking the event loop. Concurrent searches take turns."""
    step = SEARCH_THREADS.submit(_step, blocks)
    try:
        while (block := await asyncio.wrap_future(step)) is not None:
            yield block
            step = SEARCH_THREADS.submit(_step, blocks)
    finally:
        step.add_done_callback(lambda _: blocks.close())


def _step(blocks: Scan) -> list[LogLine] | None:
    """Advance a log search and return the next matching lines, or None at the end of the log. One call reads about one chunk,
    or runs for at most STEP_SECONDS.
    """
    found: list[LogLine] = []
    size, deadline = 0, time.monotonic() + STEP_SECONDS
    for block in blocks:
        found += block
        size += sum(len(line.line) for line in block)
        if len(found) >= BATCH_ITEMS or size >= CHUNK_BYTES or time.monotonic() > deadline:
            return found
    return found or None


@contextmanager
def _opened(files: LogFiles, since: int) -> Iterator[list[_OpenFile]]:
    """Open the rotated files of a log that were modified since a given time, and yield them oldest first."""
    by_inode: dict[int, _OpenFile] = {}  # a rotation meanwhile shows a file under two names
    with ExitStack() as closing:
        for file in map(closing.enter_context, files.open_newest_first()):
            stat = os.fstat(file.fileno())
            if stat.st_mtime_ns + _MTIME_LAG >= since:
                by_inode.pop(stat.st_ino, None)
                by_inode[stat.st_ino] = file, stat.st_size
        yield list(reversed(by_inode.values()))


def _matching(files: Sequence[_OpenFile], log_format: LogFormat, matcher: LineMatcher) -> Iterator[list[LogLine]]:
    since, until = matcher.since, matcher.until
    for texts, line in parse_chunks(chain.from_iterable(_chunks(*file) for file in files), log_format):
        times = (line(0).at, line(-1).at) if texts else ()
        if not times or max(times) < since or min(times) > until:
            yield []
        else:
            yield [found for found in map(line, matcher.matching(texts)) if since <= found.at <= until]


def _chunks(file: BinaryIO, size: int) -> Iterator[bytes]:
    file.seek(0)
    while (left := size - file.tell()) > 0 and (chunk := file.read(min(CHUNK_BYTES, left))):
        yield chunk if chunk.endswith(b"\n") else chunk + file.readline()
