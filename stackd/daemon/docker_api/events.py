"""The events of a cluster and of the node's engine as one stream."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing

QUEUE_EVENTS = 256
"""What a slow client may be behind; the sources wait for it."""


async def merged(*sources: AsyncGenerator[bytes, None], endless: bool) -> AsyncGenerator[bytes, None]:
    """What the sources give, as it comes, until all have ended; if they are `endless`, one that ends has broken off, and the
    client has to hear of it."""
    queue: asyncio.Queue[bytes | None] = asyncio.Queue(QUEUE_EVENTS)

    async def pour(source: AsyncGenerator[bytes, None]) -> None:
        try:
            async with aclosing(source) as pieces:
                async for piece in pieces:
                    await queue.put(piece)
        except Exception:  # not when it is cancelled: then nobody reads any more
            await queue.put(None)
            raise
        await queue.put(None)

    pouring = [asyncio.create_task(pour(source), name="events") for source in sources]
    try:
        left = 1 if endless else len(pouring)
        while left:
            if (piece := await queue.get()) is None:
                left -= 1
            else:
                yield piece
    finally:
        for task in pouring:
            task.cancel()
        await asyncio.gather(*pouring, return_exceptions=True)
