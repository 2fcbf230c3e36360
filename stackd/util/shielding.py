"""Waits for work that must go on if its waiter is cancelled."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable


async def shielded[T](work: Awaitable[T]) -> T:
    """Return the result of `work`, and leave it running if the caller is cancelled.

    `asyncio.shield` would then log any failure of the work as unhandled, even if other code handles it.
    """
    future = asyncio.ensure_future(work)
    if not future.done():
        await asyncio.wait([future])
    return future.result()


async def in_thread[T](function: Callable[[], T]) -> T:
    """Run a blocking call in a thread. On cancellation, wait for the call, so that it cannot take effect later."""
    work = asyncio.ensure_future(asyncio.to_thread(function))
    try:
        return await shielded(work)
    except asyncio.CancelledError:
        await asyncio.wait([work])
        raise
