"""Delays between retries, and waiting with a timeout."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine


class Backoff:
    """Exponential backoff: the delay doubles from `first_seconds` up to `limit_seconds`.

    `jitter` returns a random number in [0, 1], and shortens each delay by up to half so that many clients don't retry in step.
    It is an argument because the simulator needs seeded randomness.
    """

    def __init__(self, first_seconds: float, limit_seconds: float, jitter: Callable[[], float] | None = None) -> None:
        self._first_seconds = first_seconds
        self._limit_seconds = limit_seconds
        self._jitter = jitter
        self._next_seconds = first_seconds

    def next_delay(self) -> float:
        """Return the seconds to wait before the next attempt."""
        delay = min(self._next_seconds, self._limit_seconds)
        self._next_seconds = delay * 2
        return delay if self._jitter is None else delay * (1 - self._jitter() / 2)

    def reset(self) -> None:
        """Start again from the first delay, after an attempt has succeeded."""
        self._next_seconds = self._first_seconds


async def wait_event(event: asyncio.Event, seconds: float | None) -> bool:
    """Wait until `event` is set, for at most `seconds` (None: no limit). Return False on timeout."""
    try:
        async with asyncio.timeout(seconds):
            await event.wait()
    except TimeoutError:
        return False
    return True


async def first_of(*waits: Coroutine[None, None, object]) -> None:
    """Wait until one of `waits` ends, and cancel the others. Raises its exception, if any."""
    tasks = [asyncio.create_task(wait) for wait in waits]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
    for task in done:
        task.result()
