"""A node's history: the open minutes in memory, and the earlier ones in files, which one thread reads and writes."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import chain
from pathlib import Path

from stackd.agent.usage.minutes import OpenMinutes
from stackd.api.agent.usage_history import NodeHistoryReport
from stackd.base.time import HOUR, MINUTE, Clock
from stackd.usage_history.extract import HistoryQuery, extract
from stackd.usage_history.files import HistoryFiles
from stackd.usage_history.frames import Frame
from stackd.util.shielding import shielded

log = logging.getLogger(__name__)

MAX_WAITING_QUERIES = 32


class NodeHistory:
    """Keeps a node's history in `directory`, and answers queries. The thread takes its work in order, so that a query sees each
    minute once, either open or stored.
    """

    def __init__(self, directory: Path, clock: Clock) -> None:
        self._clock = clock
        self._files = HistoryFiles(directory)
        self.minutes = OpenMinutes(self._files.cursor(clock.now() // HOUR))
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="history")
        self._waiting_queries = 0

    def add_records(self, records: Iterable[object]) -> None:
        """Keep the events and releases among records that this node's manager has applied."""
        self.minutes.add_records(records, self._clock.now())

    async def store(self, *, is_final: bool = False) -> None:
        """Store the minutes that have ended, and with `is_final` the current one too."""
        now = self._clock.now()
        if frames := self.minutes.take(but=None if is_final else now // MINUTE):
            await shielded(self._in_thread(lambda: self._files.store(frames, now // HOUR)))

    async def answer(self, query: HistoryQuery) -> NodeHistoryReport:
        if self._waiting_queries >= MAX_WAITING_QUERIES:
            return NodeHistoryReport(error="it is busy with other queries")
        frames = self.minutes.frames()
        self._waiting_queries += 1
        try:
            return await self._in_thread(lambda: self._read(query, frames))
        except Exception as error:  # it would end the session
            log.exception("failed to read the history")
            return NodeHistoryReport(error=f"it can't read its history ({error})")
        finally:
            self._waiting_queries -= 1

    def _read(self, query: HistoryQuery, open_frames: Sequence[Frame]) -> NodeHistoryReport:
        period = query.period
        finest = (resolution for hour, resolution in self._files.finest_resolutions().items() if hour in period.hours)
        if (resolution := max(finest, default=1)) > period.resolution:
            return NodeHistoryReport(resolution=resolution)
        frames = chain(self._files.read(period.hours, period.resolution), open_frames)
        return NodeHistoryReport(found=extract(frames, query), write_error=self._files.write_error)

    def _in_thread[T](self, call: Callable[[], T]) -> asyncio.Future[T]:
        return asyncio.wrap_future(self._thread.submit(call))
