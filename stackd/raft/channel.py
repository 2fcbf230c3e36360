"""Closable asyncio queues that deliver committed entries and leadership changes to consumers.

Items are never dropped or reordered. The queues are unbounded; the producer limits its output (see `ClusterMember`).
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator


class Channel[T]:
    """A closable FIFO queue with a single consumer."""

    def __init__(self) -> None:
        self._items: deque[T] = deque()
        self._changed = asyncio.Event()
        self._closed = False

    def __len__(self) -> int:
        return len(self._items)

    def put(self, item: T) -> None:
        self._items.append(item)
        self._changed.set()

    def close(self) -> None:
        """Close the queue. Items that are already queued are still delivered."""
        self._closed = True
        self._changed.set()

    async def items(self) -> AsyncIterator[T]:
        while True:
            while self._items:
                yield self._items.popleft()
            if self._closed:
                return
            self._changed.clear()
            await self._changed.wait()


class Broadcast[T]:
    """A current value whose changes are broadcast to any number of subscribers."""

    def __init__(self, initial: T) -> None:
        self.current = initial
        self._channels: list[Channel[T]] = []
        self._closed = False

    def publish(self, value: T) -> None:
        self.current = value
        for channel in self._channels:
            channel.put(value)

    def close(self) -> None:
        self._closed = True
        for channel in self._channels:
            channel.close()

    async def subscribe(self) -> AsyncIterator[T]:
        """Yield the current value immediately, then every change."""
        channel: Channel[T] = Channel()
        channel.put(self.current)
        if self._closed:
            channel.close()
        self._channels.append(channel)
        try:
            async for value in channel.items():
                yield value
        finally:
            self._channels.remove(channel)
