"""The logs of one node that somebody reads: numbered streams within its session, none of which can crowd out the rest.

A node may send `LOG_WINDOW` lines of a log ahead of its reader, and as many again as are read. One that knows blocks sends
what it has in them, an older one line by line.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from dataclasses import dataclass, field
from itertools import count

from stackd.api.agent.messages import LOG_WINDOW, LogBlock, LogChunk, LogLine, LogRequest
from stackd.base.errors import StackdError, Unavailable
from stackd.base.ids import TaskId
from stackd.base.time import Instant

_GRANT = LOG_WINDOW // 2
"""Lines read before the node is granted as many more."""


@dataclass(slots=True)
class _Tail:
    """What has come of a log. Its end is an error, or None where the log is complete."""

    blocks: asyncio.Queue[Sequence[LogLine] | Unavailable | None] = field(default_factory=asyncio.Queue)
    granted: int = LOG_WINDOW


class Tails:
    """The open logs of a session; `request` sends to the node."""

    def __init__(self, request: Callable[[LogRequest], None]) -> None:
        self._request = request
        self._open: dict[int, _Tail] = {}
        self._numbers = count(1)

    async def read(
        self, task_id: TaskId, *, follow: bool, tail: int, since: Instant
    ) -> AsyncGenerator[Sequence[LogLine], None]:
        """A task's log in blocks. Raises Unavailable where it breaks off: in the node's words, or because the node is lost."""
        number = next(self._numbers)
        mine = self._open[number] = _Tail()
        self._request(LogRequest(request=number, task_id=task_id, follow=follow, tail=tail, since_ns=since, blocks=True))
        read = 0
        try:
            while isinstance(block := await mine.blocks.get(), Sequence):
                yield block
                read += len(block)
                if read >= _GRANT:
                    mine.granted += read
                    self._request(LogRequest(request=number, task_id=task_id, more=read))
                    read = 0
            if block is not None:
                raise block
        finally:
            if self._open.pop(number, None) is not None:
                self._request(LogRequest(request=number, task_id=task_id, cancel=True))

    def take_in(self, message: LogBlock | LogChunk) -> None:
        """Pass on what the node has sent, to the reader of that log if there still is one."""
        tail = self._open.get(message.request)
        if tail is None:
            return
        if isinstance(message, LogChunk) and message.end:
            del self._open[message.request]
            tail.blocks.put_nowait(Unavailable("manager.logs.unavailable", message.error) if message.error else None)
            return
        lines = message.lines if isinstance(message, LogBlock) else (_line(message),)
        tail.granted -= len(lines)
        if tail.granted < 0:
            raise StackdError("manager.session.flood", "the agent sends more log lines than it was granted")
        tail.blocks.put_nowait(lines)

    def break_off(self) -> None:
        """The node is lost: so every reader is told."""
        for tail in self._open.values():
            tail.blocks.put_nowait(Unavailable("manager.logs.unavailable", "the connection to the node was lost"))
        self._open.clear()


def _line(chunk: LogChunk) -> LogLine:
    return LogLine(at=Instant(chunk.at_ns), stream=chunk.stream, line=chunk.line)
