"""Brings contents to this node, each once however many wait for it. What has come stays, and is gone on from."""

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
    """Bytes of a content, and the size of all of it."""

    data: bytes
    size_bytes: int


AT_ONCE = 8
"""Contents that come to a node at the same time; a first commit may have hundreds, and each has a connection."""

Fetch = Callable[[str, int], AsyncGenerator[Piece]]
"""The pieces of a content from an offset on, from whoever has it. Raises StackdError if nobody does, or can be asked."""


class Carrier:
    """The way of contents into `store`."""

    def __init__(self, store: ContentStore, fetch: Fetch) -> None:
        self.store = store
        self._fetch = fetch
        self._under_way: dict[str, asyncio.Task[None]] = {}
        self._turns = asyncio.Semaphore(AT_ONCE)

    async def bring(self, digest: str) -> Path:
        """Return where the content lies, once it is here. Whoever gives up waiting doesn't stop it. Raises what `Fetch` and
        `ContentStore.append` raise."""
        if not await asyncio.to_thread(self.store.has, digest):
            task = self._under_way.get(digest)
            if task is None:
                task = self._under_way[digest] = asyncio.create_task(self._carry(digest), name=f"content {digest[:12]}")
                task.add_done_callback(lambda done: self._done(digest, done))
            await asyncio.shield(task)
        return await asyncio.to_thread(self.store.path, digest)

    async def close(self) -> None:
        """Bring nothing more."""
        tasks = tuple(self._under_way.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _carry(self, digest: str) -> None:
        async with self._turns:
            await self._take_all(digest)

    async def _take_all(self, digest: str) -> None:
        """Where it breaks off, go on from there as long as more comes."""
        arrived = self.store.arrived(digest)
        while True:
            before = arrived
            try:
                async with aclosing(self._fetch(digest, arrived)) as pieces:
                    async for piece in pieces:
                        begin = arrived
                        arrived = await asyncio.to_thread(self.store.append, digest, begin, piece.data, piece.size_bytes)
                        if arrived != begin + len(piece.data):
                            break  # somebody sends it here as well: go on after that
                    else:
                        return
            except Unavailable as error:
                if arrived == before:
                    raise
                log.info("a content broke off: digest=%s bytes=%d reason=%s", digest[:12], arrived, error.message)

    def _done(self, digest: str, task: asyncio.Task[None]) -> None:
        self._under_way.pop(digest, None)
        if not task.cancelled():
            task.exception()  # those who wait are told; if none does, nobody has to be
