"""A queue that coalesces updates while its consumer is busy. It keeps only the newest value per key, and uses no timer."""

from __future__ import annotations

import asyncio
from itertools import islice


class CoalescingQueue[K, V]:
    """A queue that holds only the newest value for each key."""

    def __init__(self) -> None:
        self._pending: dict[K, V] = {}
        self._ready = asyncio.Event()

    def put(self, key: K, value: V) -> None:
        self._pending[key] = value
        self._ready.set()

    def clear(self) -> None:
        self._pending.clear()

    def wake(self) -> None:
        """Make a pending `take` return, even if the queue is empty."""
        self._ready.set()

    async def take(self, most: int) -> tuple[V, ...]:
        """Wait for values and return up to `most` of them, oldest key first. The rest stay queued."""
        await self._ready.wait()
        keys = tuple(islice(self._pending, most))
        values = tuple(map(self._pending.pop, keys))
        if not self._pending:
            self._ready.clear()
        return values
