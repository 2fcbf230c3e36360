"""Downloads content-addressed files to this node. Concurrent requests share one download, and interrupted ones resume."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from pathlib import Path
from typing import NamedTuple

from stackd.base.errors import Unavailable
from stackd.content.store import ContentStore
from stackd.util.shielding import shielded

log = logging.getLogger(__name__)


class ContentChunk(NamedTuple):
    """A chunk of a file that is being downloaded from another node, with the file's total size."""

    data: bytes
    size_bytes: int


MAX_CONCURRENT_DOWNLOADS = 8
"""Maximum concurrent downloads per node. Each uses a connection, and the first git commit that is deployed can reference
hundreds of files.
"""

Fetch = Callable[[str, int], AsyncGenerator[ContentChunk]]
"""A function that streams the file with a given SHA-256 digest from another node, starting at a byte offset. Raises StackdError
if no reachable node has the file.
"""


class ContentFetcher:
    """Downloads files by digest into the node's content-addressed `store` when they are missing."""

    def __init__(self, store: ContentStore, fetch: Fetch) -> None:
        self.store = store
        self._fetch = fetch
        self._downloads: dict[str, asyncio.Task[None]] = {}
        self._download_slots = asyncio.Semaphore(MAX_CONCURRENT_DOWNLOADS)

    async def ensure_local(self, digest: str) -> Path:
        """Return the local path of the file with this SHA-256 digest, first downloading it from another node if it is missing.

        Cancelling the caller does not cancel the download. Errors from downloading (`Fetch`) and from storing
        (`ContentStore.append`) propagate.
        """
        if not await asyncio.to_thread(self.store.has, digest):
            task = self._downloads.get(digest)
            if task is None:
                task = self._downloads[digest] = asyncio.create_task(self._download(digest), name=f"content {digest[:12]}")
                task.add_done_callback(lambda done: self._on_download_done(digest, done))
            await shielded(task)
        return await asyncio.to_thread(self.store.path, digest)

    async def close(self) -> None:
        """Cancel all downloads in progress."""
        tasks = tuple(self._downloads.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _download(self, digest: str) -> None:
        async with self._download_slots:
            if await asyncio.to_thread(self.store.has, digest):
                return  # an earlier download ended while the caller was looking for the file
            await self._download_with_resume(digest)

    async def _download_with_resume(self, digest: str) -> None:
        """Download the file with this SHA-256 digest, resuming after each interruption as long as the last attempt made
        progress.
        """
        received = self.store.received_bytes(digest)
        while True:
            before = received
            try:
                async with aclosing(self._fetch(digest, received)) as chunks:
                    async for chunk in chunks:
                        offset = received
                        received = await asyncio.to_thread(self.store.append, digest, offset, chunk.data, chunk.size_bytes)
                        if received != offset + len(chunk.data):
                            break  # the same content is also being uploaded here; resume from the new offset
                    else:
                        return
            except Unavailable as error:
                if received == before:
                    raise
                log.info(
                    "content download interrupted, resuming: digest=%s bytes=%d reason=%s", digest[:12], received, error.message
                )

    def _on_download_done(self, digest: str, task: asyncio.Task[None]) -> None:
        self._downloads.pop(digest, None)
        if not task.cancelled():
            task.exception()  # mark the exception as retrieved; any waiting callers still receive it
