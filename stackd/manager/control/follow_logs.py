"""Live log streaming for existing tasks and for tasks that start later.

The stream ends when no task can write any more, with a warning unless all tasks completed. When a node reconnects, its logs
resume where they were interrupted.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing, suppress

import msgspec

from stackd.api.control.logs import LogsRequest
from stackd.base.errors import NotFound, StackdError
from stackd.base.ids import TaskId
from stackd.base.time import Instant
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Task
from stackd.engine.state.store import View
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.manager.control.logs import Block, LogOrigin, describe_failure, line_filter, read_task_log
from stackd.manager.dispatcher.session import SessionLookup

QUEUE_LIMIT = 16
"""Maximum number of batches of log lines buffered for a slow client. A full queue applies backpressure to the tasks' log
streams.
"""

RETRY_SECONDS = 2.0
"""Delay before a running task's log is requested from its node again, after the stream failed or ended."""

LATE_LINES_SECONDS = 1.0
"""Time for which lines are still awaited after the end of the requested time range."""

FindTasks = Callable[[], Sequence[Task]]
"""Returns the current tasks to follow. Raises NotFound once the requested service or task no longer exists."""


async def follow_logs(
    view: View,
    session_of: SessionLookup,
    find: FindTasks,
    moved: Callable[[], Awaitable[None]],
    request: LogsRequest,
    seconds: float | None = None,
) -> AsyncGenerator[Block]:
    """Yield batches of log lines as they arrive from the tasks that `find` returns, including tasks that start later. `moved`
    waits until the set of tasks may have changed. `seconds` is the time until the requested time range ends.

    Raises Unavailable("manager.no_leader") when this manager is no longer the leader.
    """
    follower = _LogFollower(view, session_of, request)
    running = asyncio.ensure_future(follower.run(find, moved, seconds))
    try:
        while (block := await follower.blocks.get()) is not None:
            yield block
        await running
    except ExceptionGroup as broken:
        raise broken.exceptions[0] from broken
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


class _LogFollower:
    def __init__(self, view: View, session_of: SessionLookup, request: LogsRequest) -> None:
        self._view = view
        self._session_of = session_of
        self._request = request
        self.blocks: asyncio.Queue[Block | None] = asyncio.Queue(QUEUE_LIMIT)

    async def run(self, find: FindTasks, moved: Callable[[], Awaitable[None]], seconds: float | None) -> None:
        end_reason = ""
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds and seconds + LATE_LINES_SECONDS), asyncio.TaskGroup() as group:
                    end_reason = await self._watch_tasks(group, find, moved)
            if end_reason:
                await self.blocks.put([LogOrigin(self._request.name, "").warning(end_reason)])
        except Exception:
            await self.blocks.put(None)  # skipped on cancellation, when there is no reader
            raise
        await self.blocks.put(None)

    async def _watch_tasks(self, group: asyncio.TaskGroup, find: FindTasks, moved: Callable[[], Awaitable[None]]) -> str:
        """Start a log reader for each task until no task can write more. Return the reason for ending, or "" if all tasks
        completed.
        """
        known: set[TaskId] = set()
        request = self._request
        while True:
            try:
                tasks = find()
            except NotFound:
                return "the service or task was removed"
            for task in tasks:
                if task.id not in known and self._state(task) >= TaskState.READY:  # no log exists before READY
                    known.add(task.id)
                    group.create_task(self._read(task, request))
            known &= {task.id for task in tasks}
            if all(is_terminal(self._state(task)) for task in tasks if is_live(task)):
                has_completed = tasks and self._state(max(tasks, key=_age)) is TaskState.COMPLETE
                return "" if has_completed else "no task is running"
            request = msgspec.structs.replace(request, tail=-1, since_ns=0)  # show later tasks from their first line
            await moved()

    async def _read(self, task: Task, request: LogsRequest) -> None:
        origin = LogOrigin.of(self._view, task, request)
        wanted, last_warning = line_filter(request), ""
        while True:
            try:
                async with aclosing(read_task_log(self._view, self._session_of, task, wanted, follow=True)) as blocks:
                    async for block in blocks:
                        if block:
                            await self.blocks.put([origin.line(line) for line in block])
                            wanted, last_warning = msgspec.structs.replace(wanted, tail=-1, since_ns=block[-1].at + 1), ""
            except Exception as error:
                if isinstance(error, StackdError) and error.code == "manager.no_leader":
                    raise  # the client retries and reaches the new leader
                reason = describe_failure(error, origin)
                if reason != last_warning:
                    await self.blocks.put([origin.warning(reason)])
                    last_warning = reason
            if task.id not in self._view.tasks or is_terminal(self._state(task)):
                return
            await asyncio.sleep(RETRY_SECONDS)

    def _state(self, task: Task) -> TaskState:
        return self._view.status_of(task.id).state


def _age(task: Task) -> tuple[Instant, int]:
    return task.created_at, task.version
