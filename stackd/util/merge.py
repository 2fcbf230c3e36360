"""Merging of streams that are sorted by time, with one block of each stream in memory."""

from __future__ import annotations

import asyncio
import heapq
from bisect import bisect_right
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from operator import itemgetter

type Blocks[T] = AsyncGenerator[Sequence[tuple[int, T]]]
"""A stream of blocks of items, each with its time. Blocks may be empty."""

BATCH_ITEMS = 512
BATCH_BYTES = 1 << 18
"""Limits of a batch. Batches become messages on streams that also carry heartbeats."""

_time = itemgetter(0)


async def merge_by_time[T](streams: Sequence[tuple[int, Blocks[T]]]) -> AsyncGenerator[list[tuple[int, T]]]:
    """Yield the items of all streams in time order, in lists of up to BATCH_ITEMS, and close the streams.

    Each stream comes with the time of its first item, or 0 if that is unknown. It isn't started before the merge reaches that
    time, so only streams that overlap are open at once. A stream's own order is kept even if its times decrease.
    """
    blocks: list[Sequence[tuple[int, T]]] = [() for _ in streams]
    heads = sorted((start, number, 0) for number, (start, _) in enumerate(streams) if start)

    async def load(number: int) -> None:
        blocks[number] = ()
        async for block in streams[number][1]:
            if block:
                blocks[number] = block
                heapq.heappush(heads, (block[0][0], number, 0))
                return

    first_reads = [asyncio.ensure_future(load(number)) for number, (start, _) in enumerate(streams) if not start]
    try:
        await asyncio.gather(*first_reads)
        merged: list[tuple[int, T]] = []
        while heads:
            _, number, position = heapq.heappop(heads)
            block = blocks[number]
            end = min(len(block), position + BATCH_ITEMS - len(merged))
            if heads and block:
                end = bisect_right(block, heads[0][0], position + 1, end, key=_time)
            merged += block[position:end]
            if merged and (end == len(block) or len(merged) == BATCH_ITEMS):
                yield merged
                merged = []
            if end < len(block):
                heapq.heappush(heads, (block[end][0], number, end))
            else:
                await load(number)
    finally:
        for read in first_reads:
            read.cancel()
        await asyncio.gather(*first_reads, return_exceptions=True)
        for _, stream in streams:
            await stream.aclose()


def in_batches[T](items: Sequence[T], size: Callable[[T], int]) -> Iterator[Sequence[T]]:
    """Split items into batches of up to BATCH_ITEMS. A batch also ends with the item that takes it past BATCH_BYTES."""
    start = total = 0
    for end, item in enumerate(items, start=1):
        total += size(item)
        if total >= BATCH_BYTES or end - start == BATCH_ITEMS or end == len(items):
            yield items[start:end]
            start, total = end, 0
