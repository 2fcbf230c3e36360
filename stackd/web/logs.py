"""Lines of logs for one view of the page, of several services together, for as long as it is open."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, suppress

from stackd.api.control.service import LOGS, LogsRequest
from stackd.api.views import LogLineView
from stackd.base.errors import StackdError
from stackd.web.cluster_client import Cluster

TAIL = 200
"""Past lines of each task."""

ALIVE_SECONDS = 15.0
"""Something is sent at least this often, so that a page notices when nobody is there any more."""

Block = Sequence[LogLineView]


async def follow_lines(cluster: Cluster, services: Sequence[str]) -> AsyncGenerator[Block]:
    """The lines in blocks; an empty one where nothing is written for a while."""
    queue: asyncio.Queue[Block] = asyncio.Queue(1)

    async def read(name: str) -> None:
        """Until the service has gone; who opens it then tries again."""
        with suppress(StackdError):
            async with aclosing(cluster.stream(LOGS, LogsRequest(name=name, follow=True, tail=TAIL, blocks=True))) as blocks:
                async for lines in blocks:
                    await queue.put(lines if isinstance(lines, tuple) else (lines,))

    readers = [asyncio.create_task(read(name), name=f"lines of {name}") for name in services]
    try:
        while True:
            try:
                async with asyncio.timeout(ALIVE_SECONDS):
                    block = await queue.get()
            except TimeoutError:
                block = ()
            yield block
    finally:
        for reader in readers:
            reader.cancel()
        await asyncio.gather(*readers, return_exceptions=True)
