"""Follows the merged logs of a stack or service for the dashboard's log panes: their end, or the matches of a search.

A pane fetches what its reader has collected. A stream for each pane would use up the browser's connections.
"""

from __future__ import annotations

import asyncio
import logging
import re
import secrets
from collections import Counter
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import Annotated

import msgspec

from stackd.api.control.logs import LOGS, LogsRequest
from stackd.api.views import LogLineView
from stackd.base.errors import StackdError, Unavailable
from stackd.base.time import MILLISECOND
from stackd.util.timestamps import parse_timestamp
from stackd.web.cluster_client import ClusterClient
from stackd.web.sessions import BrowserSession

log = logging.getLogger(__name__)

TAIL = 200
"""Number of past log lines to fetch per task. The page's `logs.js` names it."""

LINES_KEPT = 2000
"""Number of the newest lines that a pane keeps, and so the most that an update has. A search only counts the others."""

IDLE_SECONDS = 30.0
"""Time after which a reader ends if its pane has disappeared without closing it."""

MAX_READERS = 256
"""Maximum number of readers on one server, which limits the memory of their lines."""


Milliseconds = Annotated[int, msgspec.Meta(ge=0, lt=2**63 // MILLISECOND)]
"""A time as the page's scripts count it."""


class LogQuery(msgspec.Struct, frozen=True, kw_only=True):
    """A pane's filters. `search` is plain text, in any case. A pane that resumes gives the time of its first line
    as `since_ms`. A pane about the past has a period that begins at `from_ms`, or doesn't `follow`.
    """

    name: str
    search: str = ""
    only_stderr: bool = False
    since_ms: Milliseconds = 0
    from_ms: Milliseconds = 0
    until_ms: Milliseconds = 0
    follow: bool = True


class LogUpdate(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The output that a reader has collected since the last update.

    - `found`: the number of all matches, once the stored log has been searched.
    - `has_ended`: none of the present tasks can write more.
    - `failure`: why the pane needs a new reader.
    """

    lines: Sequence[LogLineView] = ()
    warnings: Sequence[LogLineView] = ()
    found: int | None = None
    has_ended: bool = False
    failure: str = ""


class LogReader:
    """Collects the newest lines of a query, until it is closed."""

    def __init__(self, cluster: ClusterClient, query: LogQuery) -> None:
        self._cluster = cluster
        self._query = query
        self._lines: list[LogLineView] = []
        self._warnings: dict[LogLineView, None] = {}
        self._found: int | None = None
        self._failure = ""
        self._task = asyncio.create_task(self._run(), name=f"logs of {query.name}")

    def take(self) -> LogUpdate:
        self._trim()
        failure = "the sign-in's rights have changed" if self._task.cancelled() else self._failure  # a revocation cancels it
        update = LogUpdate(
            lines=self._lines,
            warnings=tuple(self._warnings),
            found=self._found,
            has_ended=self._task.done() and not failure,
            failure=failure,
        )
        self._lines = []
        self._warnings = {}
        return update

    def close(self) -> None:
        self._task.cancel()

    async def _run(self) -> None:
        try:
            await (self._search() if self._query.search or self._query.only_stderr else self._follow())
        except StackdError as error:
            self._failure = error.message
        except Exception:  # a bug must not look like the end of the log
            log.exception("failed to read logs: name=%s", self._query.name)
            self._failure = "internal error"

    async def _follow(self) -> None:
        query = self._query
        since = max(query.since_ms, query.from_ms) * MILLISECOND
        request = msgspec.structs.replace(_request_of(query), follow=query.follow, tail=LINES_KEPT, since_ns=since)
        if query.follow and not since:  # any other pane may want the lines of a task that is gone by now
            request = msgspec.structs.replace(request, tail=TAIL, skip_removed=True)
        async with aclosing(self._read(request)) as blocks:
            async for lines in blocks:
                self._add(lines)

    async def _search(self) -> None:
        """Search all that the nodes store, as `stackd logs --grep` does, and then follow the new matches."""
        request = _request_of(self._query)
        stored: list[LogLineView] = []
        total = 0
        async with aclosing(self._read(request)) as blocks:
            async for lines in blocks:
                stored = (stored + lines)[-LINES_KEPT:]
                total += len(lines)
        self._add(stored)
        self._found = total
        if not self._query.follow:
            return

        # The second read overlaps the first, so that no line is lost between them. Times are given in whole milliseconds.
        counted = Counter(stored)
        since = parse_timestamp(oldest) + MILLISECOND if total > len(stored) and (oldest := stored[0].at) else 0
        request = msgspec.structs.replace(request, follow=True, since_ns=max(since, request.since_ns), skip_removed=True)
        async with aclosing(self._read(request)) as blocks:
            async for lines in blocks:
                for line in lines:
                    if counted[line]:
                        counted[line] -= 1
                    else:
                        self._add([line])
                        self._found += 1

    async def _read(self, request: LogsRequest) -> AsyncGenerator[list[LogLineView]]:
        """Yield the lines of the wanted streams, and note the warnings."""
        async with aclosing(self._cluster.stream(LOGS, request)) as blocks:
            async for lines in blocks:
                self._warnings |= dict.fromkeys(line for line in lines if line.warning)
                yield [line for line in lines if not line.warning and (line.stream == "stderr" or not self._query.only_stderr)]

    def _add(self, lines: list[LogLineView]) -> None:
        self._lines += lines
        if len(self._lines) > 2 * LINES_KEPT:
            self._trim()

    def _trim(self) -> None:
        """Keep the newest lines by their time. The tasks' past lines arrive one task after another."""
        self._lines.sort(key=lambda line: line.at or "")
        del self._lines[:-LINES_KEPT]


def _request_of(query: LogQuery) -> LogsRequest:
    """Return the request for all stored lines that pass a pane's filters."""
    return LogsRequest(
        name=query.name,
        grep=f"(?i){re.escape(query.search)}" if query.search else "",
        only_stderr=query.only_stderr,
        since_ns=query.from_ms * MILLISECOND,
        until_ns=query.until_ms * MILLISECOND,
    )


class LogReaders:
    """The open readers. Each belongs to the session that opened it."""

    def __init__(self) -> None:
        self._open: dict[tuple[str, str], tuple[LogReader, asyncio.TimerHandle]] = {}

    async def open(self, session: BrowserSession, query: LogQuery) -> dict[str, str]:
        """Start a reader, and return its ID for the pane. Raises Unavailable if there are too many."""
        if len(self._open) >= MAX_READERS:
            raise Unavailable("manager.logs.unavailable", f"{MAX_READERS} log panes are open already")
        id = secrets.token_urlsafe(12)
        self._keep(session, id, LogReader(session.cluster, query))
        return {"reader": id}

    def read(self, session: BrowserSession, id: str) -> LogUpdate:
        if (session.key, id) not in self._open:  # it has expired, or is another manager's
            return LogUpdate(failure="the connection was interrupted")
        reader, expiry = self._open[session.key, id]
        expiry.cancel()
        self._keep(session, id, reader)
        return reader.take()

    def close(self, session: BrowserSession, id: str) -> None:
        if (session.key, id) in self._open:
            reader, expiry = self._open.pop((session.key, id))
            expiry.cancel()
            reader.close()

    def _keep(self, session: BrowserSession, id: str, reader: LogReader) -> None:
        self._open[session.key, id] = reader, asyncio.get_running_loop().call_later(IDLE_SECONDS, self.close, session, id)
