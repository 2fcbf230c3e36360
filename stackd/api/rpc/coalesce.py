"""What gathers while somebody is busy with what came before: no timer, no debounce, and only the newest of each kind."""

from __future__ import annotations

import asyncio
from itertools import islice
from typing import Generic, TypeVar

K = TypeVar("K")
V = TypeVar("V")


class Newest(Generic[K, V]):
    """The newest value of each key, until they are taken."""

    def __init__(self) -> None:
        self._waiting: dict[K, V] = {}
        self._news = asyncio.Event()

    def put(self, key: K, value: V) -> None:
        self._waiting[key] = value
        self._news.set()

    def clear(self) -> None:
        self._waiting.clear()

    def wake(self) -> None:
        """Let `take` return, even with nothing."""
        self._news.set()

    async def take(self, most: int) -> tuple[V, ...]:
        """Wait for news; the oldest keys first, and the others with the next call."""
        await self._news.wait()
        keys = tuple(islice(self._waiting, most))
        values = tuple(map(self._waiting.pop, keys))
        if not self._waiting:
            self._news.clear()
        return values
