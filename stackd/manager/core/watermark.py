"""Lets many readers wait for state changes, without polling or a queue per reader.

A slow reader sees the latest state once instead of every intermediate state, which suits level-triggered readers.
"""

from __future__ import annotations

import asyncio


class Watermark:
    """A monotonically increasing index that coroutines can wait on."""

    def __init__(self, index: int = 0) -> None:
        self.index = index
        self._moved = asyncio.Event()

    def advance(self, index: int) -> None:
        """Set the watermark's index and wake all coroutines that wait on it."""
        self.index = index
        self._moved.set()
        self._moved = asyncio.Event()

    async def wait_for(self, index: int) -> int:
        """Wait until the watermark reaches `index`, and return its current value."""
        while self.index < index:
            await self._moved.wait()
        return self.index

    async def wait_past(self, index: int) -> int:
        """Wait until the watermark exceeds `index`, and return its current value."""
        return await self.wait_for(index + 1)
