"""Log streams of one node, multiplexed on its agent session with per-stream flow control.

An agent may send `LOG_WINDOW` lines ahead of the reader, and gets more credit as lines are read. Current agents send blocks of
lines, and older agents send single lines.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Sequence

from stackd.api.agent.messages import LOG_WINDOW, LogBlock, LogChunk, LogLine, LogRequest
from stackd.base.errors import StackdError, Unavailable
from stackd.base.ids import TaskId
from stackd.base.time import Instant
from stackd.manager.dispatcher.requests import RequestTable

_GRANT = LOG_WINDOW // 2
"""Number of log lines that the manager reads before it lets the agent send that many more."""


class LogStreamTable(RequestTable[Sequence[LogLine] | None]):
    """The open streams of task logs from one node's agent. `request` queues a message for the agent. A response of None ends a
    stream.
    """

    def __init__(self, request: Callable[[LogRequest], None]) -> None:
        super().__init__("manager.logs.unavailable", LOG_WINDOW)
        self._request = request

    async def read(
        self, task_id: TaskId, *, follow: bool, tail: int, since: Instant
    ) -> AsyncGenerator[Sequence[LogLine], None]:
        """Yield a task's log in blocks. Raises Unavailable if the agent reports an error or disconnects."""
        stream = self.open()
        number, read = stream.number, 0
        self._request(LogRequest(request=number, task_id=task_id, follow=follow, tail=tail, since_ns=since, blocks=True))
        try:
            while (block := await stream.receive()) is not None:
                yield block
                read += len(block)
                if read >= _GRANT:
                    stream.inbound.grant(read)
                    self._request(LogRequest(request=number, task_id=task_id, more=read))
                    read = 0
        finally:
            if self.close(number):
                self._request(LogRequest(request=number, task_id=task_id, cancel=True))

    def on_message(self, message: LogBlock | LogChunk) -> None:
        """Route log lines from the agent to their reader. Raises StackdError if the agent sends more lines than flow control
        allows.
        """
        if isinstance(message, LogChunk) and message.end:
            self.deliver(message.request, Unavailable("manager.logs.unavailable", message.error) if message.error else None)
        elif stream := self._pending.get(message.request):
            lines = message.lines if isinstance(message, LogBlock) else (_line(message),)
            if not stream.inbound.spend(len(lines)):
                raise StackdError("manager.session.flood", "the agent sent more log lines than it was granted")
            self.deliver(message.request, lines, is_last=False)


def _line(chunk: LogChunk) -> LogLine:
    return LogLine(at=Instant(chunk.at_ns), stream=chunk.stream, line=chunk.line)
