"""Tests of live log streaming for a service."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing

import pytest

from stackd.api.control.logs import LogsRequest
from stackd.base.errors import NotFound, Unavailable
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import TaskState
from stackd.manager.control.follow_logs import QUEUE_LIMIT, follow_logs
from tests.support.builders.live_manager import EndlessLogs, FakeAgentSession, a_log_line
from tests.support.builders.manager import DispatcherHarness, a_task, a_task_status
from tests.support.simulator.loop import run

AWAY = Unavailable("manager.logs.unavailable", "the connection to the node was lost")


class Service:
    """A fake service whose tasks a test starts and stops. `shown` collects the lines that a log follower receives."""

    def __init__(self) -> None:
        self.desk = DispatcherHarness()
        self.logs = FakeAgentSession()
        self.logs.endless = True
        self.exists = True
        self.shown: list[str] = []

    def set(self, name: str, state: TaskState, **task: TaskState) -> None:
        self.desk.write(a_task(name, **task), a_task_status(name, state))

    def find(self) -> Sequence[Task]:
        if not self.exists:
            raise NotFound("service.unknown", "no such service")
        return tuple(self.desk.store.view.tasks.values())

    async def follow(self, **request: int) -> None:
        wanted = LogsRequest(name="shop_web", follow=True, **request)  # type: ignore[arg-type]
        blocks = follow_logs(self.desk.store.view, self.logs.session, self.find, lambda: asyncio.sleep(1), wanted)
        async with aclosing(blocks):
            async for block in blocks:
                self.shown += [line.line or line.warning for line in block]


def play(story: Callable[[Service, asyncio.Task[None]], Awaitable[None]]) -> None:
    """Run a test against a service with one task whose logs are being followed."""

    async def main() -> None:
        service = Service()
        service.set("t1", TaskState.RUNNING)
        service.logs.lines = {"t1": [a_log_line(1, b"one")], "t2": [a_log_line(2, b"two")]}
        following = asyncio.ensure_future(service.follow())
        await asyncio.sleep(5)
        assert service.shown[:1] == ["one"]
        await story(service, following)
        following.cancel()
        await asyncio.gather(following, return_exceptions=True)
        assert service.logs.open == 0

    run(main())


async def ended(following: asyncio.Task[None]) -> None:
    async with asyncio.timeout(60):
        await following


def test_follow_logs_includes_a_task_that_starts_later() -> None:
    async def story(service: Service, following: asyncio.Task[None]) -> None:
        service.set("t2", TaskState.PREPARING)
        await asyncio.sleep(5)
        assert service.shown == ["one"]
        service.set("t2", TaskState.RUNNING)
        await asyncio.sleep(5)
        assert service.shown == ["one", "two"]
        assert not following.done()

    play(story)


def test_follow_logs_ends_without_a_warning_when_all_tasks_complete() -> None:
    async def story(service: Service, following: asyncio.Task[None]) -> None:
        service.set("t2", TaskState.COMPLETE)
        service.set("t1", TaskState.COMPLETE)
        service.logs.finish()
        await ended(following)
        assert service.shown == ["one", "two"]

    play(story)


def test_follow_logs_reports_why_it_ends() -> None:
    async def removed(service: Service, following: asyncio.Task[None]) -> None:
        service.exists = False
        service.set("t1", TaskState.SHUTDOWN)
        service.logs.finish()
        await ended(following)
        assert service.shown == ["one", "the service or task was removed"]

    async def scaled_to_none(service: Service, following: asyncio.Task[None]) -> None:
        service.set("t1", TaskState.SHUTDOWN, desired=TaskState.SHUTDOWN)
        service.logs.finish()
        await ended(following)
        assert service.shown == ["one", "no task is running"]

    play(removed)
    play(scaled_to_none)


def test_follow_logs_raises_no_leader_when_leadership_is_lost() -> None:
    async def story(service: Service, following: asyncio.Task[None]) -> None:
        service.logs.lines["t2"] = [Unavailable("manager.no_leader", "another manager leads")]
        service.set("t2", TaskState.RUNNING)
        with pytest.raises(Unavailable, match="another manager leads"):
            await ended(following)

    play(story)


def test_follow_logs_resumes_where_it_stopped_when_the_node_reconnects() -> None:
    async def story(service: Service, following: asyncio.Task[None]) -> None:
        service.logs.lines["t2"] = [a_log_line(2, b"two"), AWAY]
        service.set("t2", TaskState.RUNNING)
        await asyncio.sleep(20)
        assert service.shown == ["one", "two", AWAY.message], "one warning, however often it is tried"
        service.logs.lines["t2"] = [a_log_line(2, b"two"), a_log_line(3, b"three")]
        await asyncio.sleep(5)
        assert service.shown[3:] == ["three"]

    play(story)


def test_follow_logs_applies_backpressure_for_a_slow_reader() -> None:
    async def main() -> None:
        service, torrent = Service(), EndlessLogs()
        service.set("t1", TaskState.RUNNING)
        request = LogsRequest(name="x", follow=True)
        blocks = follow_logs(service.desk.store.view, torrent.session, service.find, lambda: asyncio.sleep(1), request)
        async with aclosing(blocks):
            await anext(blocks)
            await asyncio.sleep(10)
        assert torrent.taken <= QUEUE_LIMIT + 2

    run(main())
