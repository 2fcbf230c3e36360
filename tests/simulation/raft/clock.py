"""Virtual time for the Raft simulation: a heap of scheduled callbacks, without asyncio or threads.

Callbacks due at the same time run in the order in which they were scheduled. Each purpose has its own random generator, derived
from the seed, so an extra draw in one component does not affect the others.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable
from random import Random


class VirtualTime:
    """The virtual clock and event queue of a simulated cluster."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.now = 0.0
        self._queue: list[tuple[float, int, Callable[[], None]]] = []
        self._sequence = 0

    def random(self, purpose: str) -> Random:
        return Random(f"{self.seed}/{purpose}")

    def at(self, time: float, callback: Callable[[], None]) -> None:
        """Schedule a callback at `time`, or immediately if that time has passed."""
        self._sequence += 1
        heapq.heappush(self._queue, (max(time, self.now), self._sequence, callback))

    def after(self, seconds: float, callback: Callable[[], None]) -> None:
        self.at(self.now + seconds, callback)

    def run_until(self, time: float) -> None:
        while self._queue and self._queue[0][0] <= time:
            self.now, _, callback = heapq.heappop(self._queue)
            callback()
        self.now = time
