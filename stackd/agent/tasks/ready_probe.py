"""Repeats the request in a task's assignment, reports the answers, and keeps a new task STARTING for them (design/releases)."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from msgspec.structs import replace

from stackd.agent.executor.base import Controller, TaskHandle
from stackd.agent.tasks.observer import TaskObserver
from stackd.agent.tasks.progress import TaskProgress
from stackd.agent.tasks.ready_request import ask
from stackd.base.time import SECOND
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.ready_checks import ERROR_WAIT, ReadyAnswer, ReadyRequest

PAUSE_MIN_SECONDS, PAUSE_SHARE, PAUSE_MAX_SECONDS = 0.25, 0.05, 30.0
"""The time between requests is this share of the round so far. It also limits the reports of a task whose answers vary."""

PASSING_PAUSE_SECONDS = 5.0


class ReadyProbe:
    """The requests to one task. Managers judge the answers, and nothing here stops or withdraws a RUNNING task."""

    def __init__(self, task: TaskProgress, controller: Controller, observer: TaskObserver) -> None:
        self._task = task
        self._controller = controller
        self._observer = observer
        self._handle: TaskHandle | None = None
        self._request: ReadyRequest | None = None
        self._polling: asyncio.Task[None] | None = None
        self._changed = asyncio.Event()
        self._has_passed_early = False

    @contextmanager
    def asking(self, handle: TaskHandle) -> Iterator[None]:
        """Ask the task during a block, whenever its assignment has a request."""
        self._handle = handle
        self.follow_assignment()
        try:
            yield
        finally:
            self._handle = None
            self.follow_assignment()

    def follow_assignment(self) -> None:
        """Begin, change or end the requests."""
        self._changed.set()
        request = None
        if self._handle is not None and self._task.assignment.ready is not None:
            request = replace(self._task.assignment.ready, is_required=False, withholds_traffic=False)
        if request == self._request:
            return
        if self._polling is not None:
            self._polling.cancel()
        self._request = request
        if request is not None and self._handle is not None:
            self._polling = asyncio.create_task(self._poll(self._handle, request), name=f"ask {self._task.status.id}")

    async def passes_early(self, handle: TaskHandle, loaded_at: float) -> bool:
        """Return True as soon as a release's task passes, or False at the end of its loading time (design/releases).

        A canary isn't asked, because its trial has yet to begin. Nor is a task with published ports, which has no fallback.
        """
        if self._task.assignment.is_canary or self._task.spec.ports:
            return False
        with suppress(TimeoutError):
            async with asyncio.timeout_at(loaded_at):
                while (request := self._task.assignment.ready) is not None and request.is_required:
                    answer = await self._ask(handle, request)
                    if answer.passes:
                        self._has_passed_early = True
                        self._report(handle, answer, ())
                        return True
                    await asyncio.sleep(PAUSE_MIN_SECONDS)
        return False

    async def confirm_early_answer(self, handle: TaskHandle) -> None:
        """Ask a task that has passed early once more, and return its traffic to its predecessor if it fails now."""
        request = self._task.assignment.ready
        if request is None or not self._has_passed_early:
            return
        answer = await self._ask(handle, request)
        if answer.fails:
            self._task.amend(replace(self._task.status, serves_early=False))
            self._report(handle, answer, await self._observer.last_lines())

    async def until_passing(self, handle: TaskHandle) -> bool:
        """Wait until the task may count as ready, and return True. Return False earlier if it must get traffic first."""
        now = asyncio.get_running_loop().time
        give_up_at = now() + ERROR_WAIT / SECOND
        with self.asking(handle):
            while (request := self._task.assignment.ready) is not None:
                status = self._task.status
                if status.answer is not None and not status.answer.fails:
                    break
                if not request.is_required and (not request.withholds_traffic or now() >= give_up_at):
                    break
                if status.answer is None:
                    self._report(handle, ReadyAnswer(path=request.path, error="no response yet"), status.last_lines)
                if not request.withholds_traffic and not status.serves_early and not self._has_passed_early:
                    return False
                self._changed.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(None if request.is_required else give_up_at):
                        await self._changed.wait()
                if request.is_required:  # when its release fails, the requirement ends a moment before the order to stop
                    give_up_at = now() + ERROR_WAIT / SECOND
        return True

    async def _poll(self, handle: TaskHandle, request: ReadyRequest) -> None:
        now = asyncio.get_running_loop().time
        began = now()
        while True:
            answer = await self._ask(handle, request)
            if answer != self._task.status.answer:
                self._report(handle, answer, await self._observer.last_lines() if answer.fails else ())
            elif answer.fails:
                await self._observer.look_at_log()
            least = PAUSE_MIN_SECONDS if answer.fails else PASSING_PAUSE_SECONDS
            await asyncio.sleep(min(max((now() - began) * PAUSE_SHARE, least), PAUSE_MAX_SECONDS))

    async def _ask(self, handle: TaskHandle, request: ReadyRequest) -> ReadyAnswer:
        addresses = [attachment.v4.partition("/")[0] for attachment in self._task.assignment.attachments if attachment.v4]
        return await ask(self._controller, handle, request, addresses)

    def _report(self, handle: TaskHandle, answer: ReadyAnswer, lines: tuple[str, ...]) -> None:
        status = replace(self._task.status, answer=answer, last_lines=lines)
        if status.state is TaskState.STARTING:  # its health check and its wait for ports are over
            sockets = self._controller.listeners(handle.pid)
            message = f"it {answer.describe()}"
            status = replace(status, pid=handle.pid, listeners=sockets, missing_ports=(), failed_check="", message=message)
        self._task.amend(status)
        self._changed.set()
