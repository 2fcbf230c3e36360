"""Streams the merged logs of several services to the dashboard's log view."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing

from stackd.api.control.logs import LOGS, LogsRequest
from stackd.api.views import LogLineView
from stackd.base.errors import StackdError
from stackd.web.cluster_client import ClusterClient

TAIL = 200
"""Number of past log lines to fetch per task."""

KEEPALIVE_SECONDS = 15.0
"""Maximum interval between messages, so that the dashboard can detect a lost connection."""

LogBatch = Sequence[LogLineView]


async def follow_logs(cluster: ClusterClient, services: Sequence[str]) -> AsyncGenerator[LogBatch]:
    """Yield batches of log lines from the given services, and an empty batch as a keepalive when they are idle. Stop when
    the user loses access.
    """
    queue: asyncio.Queue[LogBatch | None] = asyncio.Queue(1)

    async def read(name: str) -> None:
        """Put the log lines of one service on the queue that feeds the browser, until its log stream ends. A failed stream is
        retried only when the user reopens the dashboard's log view.
        """
        try:
            request = LogsRequest(name=name, follow=True, tail=TAIL, blocks=True, skip_removed=True)
            async with aclosing(cluster.stream(LOGS, request)) as blocks:
                async for lines in blocks:
                    await queue.put(lines)
        except StackdError as error:
            if error.code == "api.access.denied":
                await queue.put(None)

    readers = [asyncio.create_task(read(name), name=f"logs of {name}") for name in services]
    try:
        while not any(reader.cancelled() for reader in readers):  # a revocation cancels a reader that waits for the queue
            try:
                async with asyncio.timeout(KEEPALIVE_SECONDS):
                    block = await queue.get()
            except TimeoutError:
                block = ()
            if block is None:
                return
            yield block
    finally:
        for reader in readers:
            reader.cancel()
        await asyncio.gather(*readers, return_exceptions=True)
