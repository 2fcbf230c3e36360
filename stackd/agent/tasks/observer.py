"""Watches a live task for the reasons why it may not work: its health check's output, its log and its listening sockets.

Each report becomes a write to the cluster's log, so a task has a budget of reports, whatever it prints or opens
(design/services).
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Protocol

from msgspec.structs import replace

from stackd.agent.executor.base import Controller
from stackd.agent.tasks.log_excerpt import LINES_SEARCHED, failure_excerpt
from stackd.base.errors import TaskFault
from stackd.base.formatting import without_numbers
from stackd.base.time import Instant
from stackd.engine.state.routes.listening import describe_missing
from stackd.engine.state.status import ListeningSocket, TaskStatus

log = logging.getLogger(__name__)

LAST_LINES_SECONDS = 1.0
"""Maximum delay of a report for reading the task's last log lines."""

STARTUP_POLL_SECONDS = 2.0
"""Time between looks at a starting task. A task that starts faster causes no additional report."""

JOB_POLL_SECONDS, SOCKET_POLL_SECONDS = 4.0, 1.0

POLL_GROWTH, POLL_MAX_SECONDS = 1.1, 30.0
"""Most programs show their mistakes early, so the time between looks at a running task grows by a tenth of its age."""

REPORT_BURST, REPORT_REFILL_SECONDS = 10, 60.0
"""A task may report this many changes, and earns one more in each such period."""

REPORTS_RESERVED = 5
"""The part of the budget that only a new finding may use, so that a busy log can't delay it."""


class ObservedTask(Protocol):
    """The task's status, and a way to report more details without changing its state."""

    @property
    def status(self) -> TaskStatus: ...

    def amend(self, status: TaskStatus) -> None: ...


class TaskObserver:
    """Adds evidence to one task's status while the task starts or runs."""

    def __init__(self, task: ObservedTask, controller: Controller) -> None:
        self._task = task
        self._controller = controller
        self._refilled_at = 0.0
        """The event loop's time at which the budget is full again."""

    def watching_startup(self) -> AbstractContextManager[None]:
        """Report the task's process, failing health check and log during a block."""
        return self._polling(self._look_at_startup, STARTUP_POLL_SECONDS)

    def watching_health(self, then: Callable[[], Awaitable[None]]) -> AbstractContextManager[None]:
        """Report when a running task that isn't killed for it becomes unhealthy, and when it recovers. Call `then` after each
        look. Traffic and other members depend on a health check, so the looks don't become rarer for a task that has one.
        """

        async def look() -> None:
            await self._look_at_health()
            await then()

        return self._polling(look, STARTUP_POLL_SECONDS, 1.0 if self._task.status.check_interval_ns else POLL_GROWTH)

    def watching_job(self) -> AbstractContextManager[None]:
        """Report the end of the task's log during a block."""
        return self._polling(self.look_at_log, JOB_POLL_SECONDS, POLL_GROWTH)

    @contextmanager
    def watching_sockets(self) -> Iterator[None]:
        """Report the task's sockets during a block. The first report is immediate, so that it is sent in one status with the
        change to RUNNING. The last one tells its successor what it served.
        """
        self._task.amend(self._with_sockets())
        if self._task.status.listeners is None:
            yield
            return
        try:
            with self._polling(self._look_at_sockets, SOCKET_POLL_SECONDS, POLL_GROWTH):
                yield
        finally:
            if (last := self._with_sockets()).listeners:
                self._task.amend(last)

    def report_missing_ports(self, pid: int, sockets: tuple[ListeningSocket, ...], missing: tuple[int, ...]) -> None:
        """Report where a starting task listens, and where it doesn't yet. Routes follow `missing`, so it needs no budget."""
        status = self._task.status
        if missing != status.missing_ports or (sockets != status.listeners and self._may_report(is_new=True)):
            message = describe_missing(sockets, missing)
            self._report(replace(status, pid=pid, listeners=sockets, missing_ports=missing, message=message, failed_check=""))

    async def last_lines(self) -> tuple[str, ...]:
        """Return the task's last log lines, as far as they can be read within LAST_LINES_SECONDS."""
        lines: deque[str] = deque(maxlen=LINES_SEARCHED)
        try:
            async with asyncio.timeout(LAST_LINES_SECONDS):
                async for block in self._controller.logs(follow=False, tail=LINES_SEARCHED, since=Instant(0)):
                    lines += (line.line.decode(errors="replace") for line in block)
        except Exception as exc:  # the task's status must be reported regardless
            log.debug("failed to read a task's last log lines: task=%s error=%s", self._task.status.id, exc)
        return failure_excerpt(lines) or self._task.status.last_lines

    @contextmanager
    def _polling(self, look: Callable[[], Awaitable[None]], seconds: float, growth: float = 1.0) -> Iterator[None]:
        async def poll(pause: float) -> None:
            while True:
                await asyncio.sleep(pause)
                pause = min(pause * growth, POLL_MAX_SECONDS)
                try:
                    await look()
                except TaskFault as fault:  # the runner reports an unavailable runtime
                    log.debug("failed to observe a task: task=%s error=%s", self._task.status.id, fault)

        self._refilled_at = 0.0
        polling = asyncio.create_task(poll(seconds), name=f"observe {self._task.status.id}")
        try:
            yield
        finally:
            polling.cancel()

    async def _look_at_startup(self) -> None:
        if self._task.status.missing_ports:
            await self.look_at_log()
            return
        if (found := await self._controller.startup()) is None:
            return
        is_new = without_numbers(found.failed_check) != without_numbers(self._task.status.failed_check)
        if self._may_report(is_new=is_new):
            lines = await self.last_lines()
            self._report(replace(self._task.status, pid=found.pid, failed_check=found.failed_check, last_lines=lines))

    async def _look_at_health(self) -> None:
        found = await self._controller.startup()
        check = found.failed_check if found is not None else ""
        if bool(check) != bool(self._task.status.failed_check) and self._may_report(is_new=True):
            self._report(replace(self._task.status, failed_check=check))

    async def look_at_log(self) -> None:
        """Report the end of the task's log, if the budget allows."""
        if self._may_report(is_new=False):
            lines = await self.last_lines()
            self._report(replace(self._task.status, last_lines=lines))

    async def _look_at_sockets(self) -> None:
        if self._may_report(is_new=True):
            self._report(self._with_sockets())

    def _with_sockets(self) -> TaskStatus:
        return replace(self._task.status, listeners=self._controller.listeners(self._task.status.pid))

    def _may_report(self, *, is_new: bool) -> bool:
        spent = (self._refilled_at - asyncio.get_running_loop().time()) / REPORT_REFILL_SECONDS
        return spent + 1 <= REPORT_BURST - (0 if is_new else REPORTS_RESERVED)

    def _report(self, status: TaskStatus) -> None:
        if status != self._task.status:
            self._refilled_at = max(self._refilled_at, asyncio.get_running_loop().time()) + REPORT_REFILL_SECONDS
            self._task.amend(status)
