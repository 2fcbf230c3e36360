"""Log streams of one node, multiplexed on its agent session with per-stream flow control.

An agent may send `LOG_WINDOW` lines ahead of the reader, and gets more credit as lines are read. A search may be
`SEARCH_WINDOW` messages ahead.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Sequence

from stackd.api.agent.logs import (
    LOG_WINDOW,
    SEARCH_WINDOW,
    LogBlock,
    LogChunk,
    LogFilter,
    LogLine,
    LogLookup,
    LogRequest,
    LogResults,
    LogSearch,
    LogSelector,
)
from stackd.base.errors import StackdError, Unavailable
from stackd.base.ids import TaskId
from stackd.base.time import Instant
from stackd.manager.dispatcher.requests import Credit, RequestTable

_GRANT = LOG_WINDOW // 2
"""Number of log lines that the manager reads before it lets the agent send that many more."""


class LogStreamTable(RequestTable[Sequence[LogLine] | LogResults | None]):
    """The open streams of task logs from one node's agent. `request` queues a message for the agent. A response of None ends a
    stream.
    """

    def __init__(self, request: Callable[[LogRequest | LogSearch | LogLookup], None]) -> None:
        super().__init__("manager.logs.unavailable", LOG_WINDOW)
        self._request = request

    async def read(
        self,
        task_id: TaskId,
        *,
        follow: bool,
        tail: int,
        since: Instant,
        until: int = 0,
        grep: str = "",
        only_stderr: bool = False,
    ) -> AsyncGenerator[Sequence[LogLine]]:
        """Yield a task's log in blocks. Raises Unavailable if the agent reports an error or disconnects."""
        stream = self.open()
        number, read = stream.number, 0
        self._request(
            LogRequest(
                request=number,
                task_id=task_id,
                follow=follow,
                tail=tail,
                since_ns=since,
                until_ns=until,
                grep=grep,
                only_stderr=only_stderr,
            )
        )
        try:
            while isinstance(block := await stream.receive(), Sequence):
                yield block
                read += len(block)
                if read >= _GRANT:
                    stream.inbound.grant(read)
                    self._request(LogRequest(request=number, task_id=task_id, more=read))
                    read = 0
        finally:
            if self.close(number):
                self._request(LogRequest(request=number, task_id=task_id, cancel=True))

    def search(
        self, selector: LogSelector, lines: LogFilter, removed: bool, skip: tuple[TaskId, ...]
    ) -> AsyncGenerator[LogResults]:
        """Yield the results of a `LogSearch`. Raises Unavailable if the agent reports an error or disconnects."""
        return self._results(
            lambda number: LogSearch(request=number, selector=selector, lines=lines, removed=removed, skip=skip)
        )

    def look_up(self, name: str) -> AsyncGenerator[LogResults]:
        """Yield the results of a `LogLookup`. Raises Unavailable if the agent reports an error or disconnects."""
        return self._results(lambda number: LogLookup(request=number, name=name))

    async def _results(self, request: Callable[[int], LogSearch | LogLookup]) -> AsyncGenerator[LogResults]:
        stream = self.open()
        stream.inbound = Credit(SEARCH_WINDOW)
        self._request(request(stream.number))
        try:
            while isinstance(results := await stream.receive(), LogResults):
                stream.inbound.grant(1)
                self._request(LogRequest(request=stream.number, task_id=TaskId(""), more=1))
                yield results
        finally:
            if self.close(stream.number):
                self._request(LogRequest(request=stream.number, task_id=TaskId(""), cancel=True))

    def on_message(self, message: LogBlock | LogChunk | LogResults) -> None:
        """Route log lines from the agent to their reader. Raises StackdError if the agent sends more lines than flow control
        allows.
        """
        if isinstance(message, LogChunk):
            self.deliver(message.request, Unavailable("manager.logs.unavailable", message.error) if message.error else None)
        elif stream := self._pending.get(message.request):
            response = message.lines if isinstance(message, LogBlock) else message
            if not stream.inbound.spend(1 if isinstance(response, LogResults) else len(response)):
                raise StackdError("manager.session.flood", "the agent sent more log lines than it was granted")
            self.deliver(message.request, response, is_last=False)
