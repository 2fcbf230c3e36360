"""Merging of the existing logs of several tasks in time order. See `follow_logs.py` for live streaming.

Only a limited number of lines per task is buffered, so a slow reader applies backpressure to the nodes. Lines arrive in batches
("blocks"). A merged batch is emitted when one task's batch is used up or the message size limit is reached.
"""

from __future__ import annotations

import asyncio
import heapq
import logging
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import AsyncExitStack, aclosing
from dataclasses import dataclass

from stackd.api.agent.messages import LOG_WINDOW, LogLine
from stackd.api.control.service import LogsRequest
from stackd.api.views import LogLineView, rfc3339
from stackd.base.errors import StackdError, Unavailable
from stackd.base.time import Instant
from stackd.engine.state.model import Task
from stackd.engine.state.store import View
from stackd.manager import views
from stackd.manager.core.lookup import node_name
from stackd.manager.dispatcher.session import SessionLookup

log = logging.getLogger(__name__)

RESPONSE_TIMEOUT_SECONDS = 5.0
"""Maximum time that an unresponsive node delays the logs of other nodes. Detecting that a node is down can take longer."""

Block = Sequence[LogLineView]

_Timed = tuple[int, LogLineView]
"""A log line with its sort key, the time in nanoseconds. Warnings have 0 and sort first."""


def tail_logs(
    session_of: SessionLookup, task: Task, *, follow: bool, tail: int, since: Instant
) -> AsyncGenerator[Sequence[LogLine], None]:
    """Stream a task's log from the node that runs it. Closing the generator cancels the stream. Raises Unavailable if the node
    is not connected.
    """
    try:
        return session_of(task.node_id).logs.read(task.id, follow=follow, tail=tail, since=since)
    except Unavailable as error:
        if error.code != "manager.node.silent":
            raise
        reason = f"node {task.node_id} is not connected" if task.node_id else "the task is not assigned to a node yet"
        raise Unavailable("manager.logs.unavailable", reason) from None


@dataclass(frozen=True, slots=True)
class LogOrigin:
    """Display names of the task and node that a log line comes from."""

    task: str
    node: str

    @classmethod
    def of(cls, view: View, task: Task, request: LogsRequest) -> LogOrigin:
        if request.by_id:
            return cls(task.id, task.node_id)
        return cls(views.task_view(view, task).name, node_name(view, task.node_id))

    def line(self, line: LogLine) -> LogLineView:
        text = line.line.decode("utf-8", "replace")
        return LogLineView(at=rfc3339(line.at), task=self.task, node=self.node, stream=line.stream, line=text)

    def warning(self, reason: str) -> LogLineView:
        return LogLineView(at=None, task=self.task, node=self.node, stream="stderr", line="", warning=reason)


def describe_failure(error: Exception, task: Task) -> str:
    """Return the warning text for a failed log stream. A bug that affects one task's log must not hide the other logs."""
    if isinstance(error, StackdError):
        return error.message
    log.error("log stream failed: task=%s", task.id, exc_info=error)
    return f"internal error: {type(error).__name__}: {error}"


async def merge_logs(
    view: View, session_of: SessionLookup, tasks: Sequence[Task], request: LogsRequest
) -> AsyncGenerator[Block, None]:
    """Yield the lines of all `tasks` in time order. An unreachable node produces one warning and does not affect the rest."""
    warned: set[tuple[str, str]] = set()
    streams = [_lines(view, session_of, task, request, warned) for task in tasks]
    async with AsyncExitStack() as closing:
        for stream in streams:
            await closing.enter_async_context(aclosing(stream))
        merged = await closing.enter_async_context(aclosing(_merge_by_time(streams)))
        async for block in merged:
            yield block


async def _lines(
    view: View, session_of: SessionLookup, task: Task, request: LogsRequest, warned: set[tuple[str, str]]
) -> AsyncGenerator[Sequence[_Timed], None]:
    """Yield one task's log as non-empty batches of (time, line). An error becomes a warning line, unless `warned` shows that
    the same one was already reported for the task's node.
    """
    origin = LogOrigin.of(view, task, request)
    try:
        reading = tail_logs(session_of, task, follow=False, tail=request.tail, since=Instant(request.since_ns))
        async with aclosing(reading) as blocks:
            while (block := await _next(blocks)) is not None:
                if block:
                    yield [(line.at, origin.line(line)) for line in block]
    except Exception as error:
        reason = describe_failure(error, task)
        if (task.node_id, reason) not in warned:
            warned.add((task.node_id, reason))
            yield [(0, origin.warning(reason))]


async def _next(blocks: AsyncGenerator[Sequence[LogLine], None]) -> Sequence[LogLine] | None:
    """Return the next block of log lines, or None at the end. Raises Unavailable if the node does not send it in time."""
    try:
        async with asyncio.timeout(RESPONSE_TIMEOUT_SECONDS):
            return await anext(blocks, None)
    except TimeoutError:
        raise Unavailable(
            "manager.logs.unavailable", f"the node has not responded for {RESPONSE_TIMEOUT_SECONDS:.0f} s"
        ) from None


async def _merge_by_time(streams: Sequence[AsyncGenerator[Sequence[_Timed], None]]) -> AsyncGenerator[Block, None]:
    """Merge streams that are each sorted by time, using a heap of their first lines."""
    heads: list[tuple[int, int, LogLineView]] = []
    rests: list[Iterator[_Timed]] = [iter(()) for _ in streams]

    async def load(number: int) -> None:
        if block := await anext(streams[number], None):
            rests[number] = iter(block)
            at, line = next(rests[number])
            heapq.heappush(heads, (at, number, line))

    await asyncio.gather(*map(load, range(len(streams))))
    while heads:
        merged: list[LogLineView] = []
        used_up: int | None = None
        while used_up is None and len(merged) < LOG_WINDOW:
            _, number, line = heads[0]
            merged.append(line)
            if following := next(rests[number], None):
                heapq.heapreplace(heads, (following[0], number, following[1]))
            else:
                heapq.heappop(heads)
                used_up = number
        yield merged
        if used_up is not None:
            await load(used_up)
