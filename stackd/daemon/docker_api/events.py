"""Merging of the cluster's events and the local Docker Engine's events into one stream."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing

QUEUE_EVENTS = 256
"""Maximum number of events buffered for a slow `docker events` client. Beyond it, reading from the event streams blocks."""


async def merge_streams(*sources: AsyncGenerator[bytes], endless: bool) -> AsyncGenerator[bytes]:
    """Yield items from several async streams as they arrive, until all have ended. If the streams are `endless`, stop as soon
    as one ends, so that the client notices the failure.
    """
    queue: asyncio.Queue[bytes | None] = asyncio.Queue(QUEUE_EVENTS)

    async def forward(source: AsyncGenerator[bytes]) -> None:
        try:
            async with aclosing(source) as pieces:
                async for piece in pieces:
                    await queue.put(piece)
        except Exception:  # not on cancellation, when the queue has no reader
            await queue.put(None)
            raise
        await queue.put(None)

    tasks = [asyncio.create_task(forward(source), name="events") for source in sources]
    try:
        remaining = 1 if endless else len(tasks)
        while remaining:
            if (piece := await queue.get()) is None:
                remaining -= 1
            else:
                yield piece
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
