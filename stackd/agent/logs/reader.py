"""Searches log files a chunk at a time, so that memory use doesn't depend on their size. Running tasks may rotate the files."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Generator, Iterator, Sequence
from itertools import chain

from stackd.agent.executor.log_files import FilePart, LogFiles, LogFormat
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

Scan = Generator[Sequence[LogLine]]


def scan(files: LogFiles, matcher: LineMatcher, tail: int = -1) -> Scan:
    """Yield the last `tail` lines (all if negative) that `matcher` selects, as one possibly empty block per chunk. Blocks on
    I/O. Raises OSError.
    """
    with files.opened(matcher.since - _MTIME_LAG) as parts:
        excess = 0
        if tail >= 0:
            parts, excess = yield from _find_tail(parts, files.format, matcher, tail)
        for block in _matching(parts, files.format, matcher):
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


def _find_tail(
    files: Sequence[FilePart], log_format: LogFormat, matcher: LineMatcher, tail: int
) -> Generator[Sequence[LogLine], None, tuple[list[FilePart], int]]:
    """Return an end of the log that has `tail` matching lines if possible, and how many more it has. Yields empty blocks."""
    parts: list[FilePart] = []
    excess = -tail
    for file in reversed(files):
        size = file.end if matcher.needs_scan else CHUNK_BYTES  # a search is likely to need the whole file
        while True:
            part = file.last(size)
            found = 0
            for block in _matching([part], log_format, matcher):
                found += len(block)
                yield ()
            if part == file or excess + found > 0:  # with one to spare, as Docker may have split the first line
                break
            size *= 4
        parts.insert(0, part)
        excess += found
        if excess >= 0:
            break
    return parts, excess


def _matching(parts: Sequence[FilePart], log_format: LogFormat, matcher: LineMatcher) -> Iterator[list[LogLine]]:
    since, until = matcher.since, matcher.until
    for texts, line in parse_chunks(chain.from_iterable(part.chunks(CHUNK_BYTES) for part in parts), log_format):
        times = (line(0).at, line(-1).at) if texts else ()
        if not times or max(times) < since or min(times) > until:
            yield []
        else:
            yield list(filter(matcher.covers, map(line, matcher.matching(texts))))
