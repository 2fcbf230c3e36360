"""Logs as they are written, of the tasks that are there and of those that start later.

Following ends when nothing is left that could write, and says so unless everything has completed. A node that is lost and comes
back goes on where it was cut off.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing

import msgspec

from stackd.api.control.service import LogsRequest
from stackd.base.errors import NotFound, StackdError
from stackd.base.ids import TaskId
from stackd.base.time import Instant
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Task
from stackd.engine.state.store import View
from stackd.engine.state.taskstate import TaskState, is_terminal
from stackd.manager.control.logs import Block, Origin, reason_of, tail_logs
from stackd.manager.dispatcher.session import SessionLookup

QUEUE_LIMIT = 16
"""Blocks waiting for a slow client; the tasks' streams wait with it."""

RETRY_SECONDS = 2.0
"""Pause before the log of a task that still runs is asked for again."""

Find = Callable[[], Sequence[Task]]
"""The tasks to follow, as they are now. Raises NotFound once nothing has the name that was asked for."""


async def follow_logs(
    view: View, session_of: SessionLookup, find: Find, moved: Callable[[], Awaitable[None]], request: LogsRequest
) -> AsyncGenerator[Block, None]:
    """Lines as they arrive. `moved` returns when there may be other tasks than before. Raises Unavailable
    ("manager.no_leader") when another manager leads."""
    following = _Following(view, session_of, request)
    running = asyncio.ensure_future(following.run(find, moved))
    try:
        while (block := await following.blocks.get()) is not None:
            yield block
        await running
    except ExceptionGroup as broken:
        raise broken.exceptions[0] from broken
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


class _Following:
    def __init__(self, view: View, session_of: SessionLookup, request: LogsRequest) -> None:
        self._view = view
        self._session_of = session_of
        self._request = request
        self.blocks: asyncio.Queue[Block | None] = asyncio.Queue(QUEUE_LIMIT)

    async def run(self, find: Find, moved: Callable[[], Awaitable[None]]) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                last_word = await self._attend(group, find, moved)
            if last_word:
                await self.blocks.put([Origin(self._request.name, "").warning(last_word)])
        except Exception:
            await self.blocks.put(None)  # not when it is cancelled: then nobody reads any more
            raise
        await self.blocks.put(None)

    async def _attend(self, group: asyncio.TaskGroup, find: Find, moved: Callable[[], Awaitable[None]]) -> str:
        """Read the log of every task that comes to a node, until there is nothing to come; returns why, "" if all is done."""
        known: set[TaskId] = set()
        request = self._request
        while True:
            try:
                tasks = find()
            except NotFound:
                return "it was removed"
            for task in tasks:
                if task.id not in known and self._state(task) >= TaskState.READY:  # there is no log before
                    known.add(task.id)
                    group.create_task(self._read(task, request))
            known &= {task.id for task in tasks}
            if all(is_terminal(self._state(task)) for task in tasks if is_live(task)):
                has_completed = tasks and self._state(max(tasks, key=_age)) is TaskState.COMPLETE
                return "" if has_completed else "nothing of it runs"
            request = msgspec.structs.replace(request, tail=-1, since_ns=0)  # what starts later is shown from its beginning
            await moved()

    async def _read(self, task: Task, request: LogsRequest) -> None:
        origin = Origin.of(self._view, task, request)
        tail, since, said = request.tail, Instant(request.since_ns), ""
        while True:
            try:
                async with aclosing(tail_logs(self._session_of, task, follow=True, tail=tail, since=since)) as blocks:
                    async for block in blocks:
                        if block:
                            await self.blocks.put([origin.line(line) for line in block])
                            tail, since, said = -1, Instant(block[-1].at + 1), ""
            except Exception as error:
                if isinstance(error, StackdError) and error.code == "manager.no_leader":
                    raise  # whoever leads now has the logs, and the caller gets there by asking again
                why = reason_of(error, task)
                if why != said:
                    await self.blocks.put([origin.warning(why)])
                    said = why
            if task.id not in self._view.tasks or is_terminal(self._state(task)):
                return
            await asyncio.sleep(RETRY_SECONDS)

    def _state(self, task: Task) -> TaskState:
        return self._view.status_of(task.id).state


def _age(task: Task) -> tuple[Instant, int]:
    return task.created_at, task.version
