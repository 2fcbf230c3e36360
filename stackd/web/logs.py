"""Streams the merged logs of a stack or service to the dashboard's log view: their end, or the matches of a search."""

from __future__ import annotations

import asyncio
import re
from collections import Counter, deque
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import NamedTuple

import msgspec

from stackd.api.control.logs import LOGS, LogsRequest
from stackd.api.views import LogLineView
from stackd.base.errors import StackdError
from stackd.base.time import MILLISECOND
from stackd.util.timestamps import parse_timestamp
from stackd.web.cluster_client import ClusterClient

TAIL = 200
"""Number of past log lines to fetch per task. The page's `logs.js` names it."""

MATCHES_SENT = 2000
"""Number of the newest stored matches that a search sends. It only counts the others."""

KEEPALIVE_SECONDS = 15.0
"""Maximum interval between messages, so that the dashboard can detect a lost connection."""


class LogSearch(NamedTuple):
    """A search for plain text, in any case."""

    text: str
    only_stderr: bool = False


class LogUpdate(msgspec.Struct, frozen=True, omit_defaults=True):
    """New lines and warnings. `omitted` comes once, with a search's stored matches, and counts the earlier ones."""

    lines: Sequence[LogLineView] = ()
    omitted: int | None = None
    error: str = ""


async def follow_logs(cluster: ClusterClient, name: str, search: LogSearch | None = None) -> AsyncGenerator[LogUpdate]:
    """Yield the log lines of a stack or service, and an empty update as a keepalive. End after an error, so that the browser
    connects again.
    """
    queue: asyncio.Queue[LogUpdate] = asyncio.Queue(1)

    async def read() -> None:
        try:
            async with aclosing(_matches(cluster, name, search) if search else _tail(cluster, name)) as updates:
                async for update in updates:
                    await queue.put(update)
        except StackdError as error:
            await queue.put(LogUpdate(error=error.message))

    reader = asyncio.create_task(read(), name=f"logs of {name}")
    try:
        while not reader.cancelled():  # a revocation cancels a reader that waits for the queue
            try:
                async with asyncio.timeout(KEEPALIVE_SECONDS):
                    update = await queue.get()
            except TimeoutError:
                update = LogUpdate()
            yield update
            if update.error:
                return
    finally:
        reader.cancel()
        await asyncio.gather(reader, return_exceptions=True)


async def _tail(cluster: ClusterClient, name: str) -> AsyncGenerator[LogUpdate]:
    request = LogsRequest(name=name, follow=True, tail=TAIL, blocks=True, skip_removed=True)
    async with aclosing(cluster.stream(LOGS, request)) as blocks:
        async for lines in blocks:
            yield LogUpdate(lines)


async def _matches(cluster: ClusterClient, name: str, search: LogSearch) -> AsyncGenerator[LogUpdate]:
    """Search all that the nodes store, as `stackd logs --grep` does, and then follow the new matches."""

    def wanted(lines: Sequence[LogLineView]) -> list[LogLineView]:
        return [line for line in lines if line.stream == "stderr" or not search.only_stderr]

    request = LogsRequest(name=name, grep=f"(?i){re.escape(search.text)}", blocks=True)
    newest: deque[LogLineView] = deque(maxlen=MATCHES_SENT)
    warnings: list[LogLineView] = []
    total = 0
    async with aclosing(cluster.stream(LOGS, request)) as blocks:
        async for lines in blocks:
            warnings += [line for line in lines if line.warning]
            found = [line for line in wanted(lines) if not line.warning]
            newest += found
            total += len(found)
    omitted = total - len(newest)
    yield LogUpdate([*warnings, *newest], omitted)

    # The second read overlaps the first, so that no line is lost between them. Times are given in whole milliseconds.
    sent = Counter(newest)
    since = parse_timestamp(oldest) + MILLISECOND if omitted and (oldest := newest[0].at) else 0
    request = msgspec.structs.replace(request, follow=True, since_ns=since, skip_removed=True)
    async with aclosing(cluster.stream(LOGS, request)) as blocks:
        async for lines in blocks:
            fresh = []
            for line in wanted(lines):
                if sent[line]:
                    sent[line] -= 1
                else:
                    fresh.append(line)
            yield LogUpdate(fresh)
