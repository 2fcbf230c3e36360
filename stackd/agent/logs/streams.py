"""Streams task logs to the manager over the agent's stream, with flow control.

Each log stream may send `LOG_WINDOW` lines ahead of its reader, and the dispatcher grants more as lines are read. A stalled
reader pauses only its own stream, not the node's heartbeats.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Sequence

from stackd.agent.credit import Credit
from stackd.agent.tasks.runner import TaskRunner
from stackd.api.agent.messages import LOG_WINDOW, FromAgent, FromManager, LogBlock, LogChunk, LogLine, LogRequest
from stackd.api.rpc.stream import Stream
from stackd.base.errors import StackdError
from stackd.base.ids import TaskId
from stackd.base.time import Instant

log = logging.getLogger(__name__)

MAX_LOG_STREAMS = 128
"""Maximum number of open log streams on a node. Each uses an asyncio task and a connection to Docker."""


class LogStreams:
    """The task logs that this node is streaming over one connection to the manager. Each runs as an asyncio task in `group`."""

    def __init__(
        self,
        find: Callable[[TaskId], TaskRunner | None],
        stream: Stream[FromManager, FromAgent],
        group: asyncio.TaskGroup,
    ) -> None:
        self._find = find
        self._stream = stream
        self._group = group
        self._open: dict[int, tuple[asyncio.Task[None], Credit]] = {}

    def handle(self, request: LogRequest) -> None:
        """Handle a manager's request to open a log stream, extend its flow-control window, or cancel it."""
        known = self._open.get(request.request)
        if request.cancel:
            if known:
                known[0].cancel()
        elif request.more:
            if known:
                known[1].grant(request.more)
        elif known is None:
            credit = Credit(LOG_WINDOW)
            pump = self._group.create_task(self._pump(request, credit), name=f"logs {request.task_id}")
            self._open[request.request] = (pump, credit)
            pump.add_done_callback(lambda _: self._open.pop(request.request, None))

    async def _pump(self, request: LogRequest, credit: Credit) -> None:
        error = ""
        try:
            await self._send_lines(request, credit)
        except StackdError as exc:
            error = exc.message
        except Exception as exc:
            log.exception("log stream failed unexpectedly: task=%s", request.task_id)
            error = f"internal error: {type(exc).__name__}: {exc}"
        await self._stream.send(LogChunk(request=request.request, end=True, error=error))

    async def _send_lines(self, request: LogRequest, credit: Credit) -> None:
        runner = self._find(request.task_id)
        if runner is None:
            raise StackdError("agent.logs.unknown_task", f"task {request.task_id} is not on this node")
        if len(self._open) > MAX_LOG_STREAMS:
            raise StackdError("agent.logs.too_many", f"more than {MAX_LOG_STREAMS} log streams are open on this node")
        blocks = runner.controller.logs(follow=request.follow, tail=request.tail, since=Instant(request.since_ns))
        try:
            async for block in blocks:
                await self._send_block(request, block, credit)
        finally:
            if isinstance(blocks, AsyncGenerator):
                await blocks.aclose()

    async def _send_block(self, request: LogRequest, block: Sequence[LogLine], credit: Credit) -> None:
        sent = 0
        while sent < len(block):
            taken = await credit.take(1, len(block) - sent if request.blocks else 1)
            lines = tuple(block[sent : sent + taken])
            await self._stream.send(
                LogBlock(request=request.request, lines=lines) if request.blocks else _single_line_message(request, *lines)
            )
            sent += taken


def _single_line_message(request: LogRequest, line: LogLine) -> LogChunk:
    """Return a single-line log message, for older managers that don't support batches."""
    return LogChunk(request=request.request, at_ns=line.at, stream=line.stream, line=line.line)
