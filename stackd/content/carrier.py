"""Downloads content to this node. Concurrent requests share one download, and interrupted downloads are resumed."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from pathlib import Path
from typing import NamedTuple

from stackd.base.errors import Unavailable
from stackd.content.store import ContentStore

log = logging.getLogger(__name__)


class Piece(NamedTuple):
    """A chunk of downloaded content, with the total size of the content."""

    data: bytes
    size_bytes: int


AT_ONCE = 8
"""Maximum concurrent downloads per node. Each uses a connection, and a first commit can reference hundreds of files."""

Fetch = Callable[[str, int], AsyncGenerator[Piece]]
"""A function that streams content by digest from an offset. Raises StackdError if no reachable node has the content."""


class Carrier:
    """Downloads missing content into `store`."""

    def __init__(self, store: ContentStore, fetch: Fetch) -> None:
        self.store = store
        self._fetch = fetch
        self._under_way: dict[str, asyncio.Task[None]] = {}
        self._turns = asyncio.Semaphore(AT_ONCE)

    async def bring(self, digest: str) -> Path:
        """Download the content if it is missing, and return its path.

        Cancelling the caller does not cancel the download. Propagates errors from `Fetch` and `ContentStore.append`.
        """
        if not await asyncio.to_thread(self.store.has, digest):
            task = self._under_way.get(digest)
            if task is None:
                task = self._under_way[digest] = asyncio.create_task(self._carry(digest), name=f"content {digest[:12]}")
                task.add_done_callback(lambda done: self._done(digest, done))
            await asyncio.shield(task)
        return await asyncio.to_thread(self.store.path, digest)

    async def close(self) -> None:
        """Cancel all downloads in progress."""
        tasks = tuple(self._under_way.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _carry(self, digest: str) -> None:
        async with self._turns:
            await self._take_all(digest)

    async def _take_all(self, digest: str) -> None:
        """Download the content, resuming after each interruption as long as the last attempt made progress."""
        arrived = self.store.arrived(digest)
        while True:
            before = arrived
            try:
                async with aclosing(self._fetch(digest, arrived)) as pieces:
                    async for piece in pieces:
                        begin = arrived
                        arrived = await asyncio.to_thread(self.store.append, digest, begin, piece.data, piece.size_bytes)
                        if arrived != begin + len(piece.data):
                            break  # the same content is also being uploaded here; resume from the new offset
                    else:
                        return
            except Unavailable as error:
                if arrived == before:
                    raise
                log.info(
                    "content download interrupted, resuming: digest=%s bytes=%d reason=%s", digest[:12], arrived, error.message
                )

    def _done(self, digest: str, task: asyncio.Task[None]) -> None:
        self._under_way.pop(digest, None)
        if not task.cancelled():
            task.exception()  # mark the exception as retrieved; any waiting callers still receive it
