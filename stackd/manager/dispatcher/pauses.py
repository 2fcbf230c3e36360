"""The times during which the leader couldn't listen to its nodes, which don't count as their silence.

The leader is paused while its process doesn't run, and while a write hangs, because sessions wait for their reports.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager

TOLERANCE_SECONDS = 1.0
"""Delay of a timer that is no pause yet. As much of each pause still counts, so an overloaded leader finds dead nodes too."""

PAUSES_KEPT = 64


class Pauses:
    """The leader's recent pauses, in event loop time. One that is shorter than `period_seconds` may go unnoticed."""

    def __init__(self, period_seconds: float) -> None:
        self._period_seconds = period_seconds
        self._spans: deque[tuple[float, float]] = deque(maxlen=PAUSES_KEPT)
        self._awake_at: float | None = None

    async def run(self) -> None:
        """Watch for pauses of the event loop until cancelled."""
        while True:
            self._check_loop()
            await asyncio.sleep(self._period_seconds)

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Record the block as a pause if it takes too long."""
        began = asyncio.get_running_loop().time()
        try:
            yield
        finally:
            self._record(began)

    def seconds_since(self, since: float) -> float:
        """Return for how long the leader was paused after `since`."""
        self._check_loop()  # the caller may be the first to wake up
        return sum(end - max(start, since) for start, end in self._spans if end > since)

    def _check_loop(self) -> None:
        if self._awake_at is not None:
            self._record(self._awake_at)
        self._awake_at = asyncio.get_running_loop().time()

    def _record(self, began: float) -> None:
        start, end = began + TOLERANCE_SECONDS, asyncio.get_running_loop().time()
        if end - start <= self._period_seconds:
            return
        while self._spans and self._spans[-1][1] >= start:
            start = min(start, self._spans.pop()[0])
        self._spans.append((start, end))
