"""Tests of merging the existing logs of several tasks."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from stackd.api.agent.logs import LOG_WINDOW, LogLine
from stackd.api.control.logs import LogsRequest
from stackd.api.views import LogLineView
from stackd.base.errors import Unavailable
from stackd.engine.state.model import Task
from stackd.engine.state.store import Store
from stackd.manager.control.logs import merge_logs
from tests.support.builders.live_manager import EndlessLogs, FakeAgentSession, a_log_line, first
from tests.support.builders.manager import a_task
from tests.support.simulator.loop import run

VIEW = Store().view
TASKS = [a_task("t1"), a_task("t2")]
AWAY = Unavailable("manager.logs.unavailable", "node n1 is not connected")


def lines(*times: int) -> list[LogLine | Exception]:
    return [a_log_line(at, str(at).encode()) for at in times]


def a_source(**content: list[LogLine | Exception]) -> FakeAgentSession:
    source = FakeAgentSession()
    source.lines = dict(content)
    return source


async def read(source: FakeAgentSession, tasks: Sequence[Task] = TASKS) -> list[LogLineView]:
    merged = merge_logs(VIEW, source.session, tasks, LogsRequest(name="shop_web"))
    return [line async for block in merged for line in block]


def texts(found: Sequence[LogLineView]) -> list[str]:
    return [line.line or line.warning for line in found]


def test_merge_logs_orders_lines_by_time() -> None:
    source = a_source(t1=lines(1, 4, 5), t2=lines(2, 3, 6))
    assert texts(run(read(source))) == ["1", "2", "3", "4", "5", "6"]
    assert source.open == 0


def test_merged_log_lines_are_sent_in_batches_within_the_message_size_limit() -> None:
    async def story() -> list[int]:
        source = EndlessLogs(lines=LOG_WINDOW)
        merged = merge_logs(VIEW, source.session, TASKS, LogsRequest(name="x"))
        return [len(block) for block in await first(merged, 3)]

    assert run(story()) == [LOG_WINDOW] * 3


def test_merge_logs_of_no_tasks_is_empty() -> None:
    assert run(read(a_source(), [])) == []


def test_merge_logs_warns_once_about_a_disconnected_node() -> None:
    found = run(read(a_source(t1=[AWAY], t2=lines(1, 2), t3=[AWAY]), [*TASKS, a_task("t3")]))
    assert texts(found) == ["node n1 is not connected", "1", "2"]


def test_merge_logs_keeps_the_lines_before_a_stream_failure() -> None:
    found = run(read(a_source(t1=[*lines(1), AWAY], t2=lines(5))))
    assert texts(found) == ["1", "node n1 is not connected", "5"]


def test_merge_logs_warns_about_an_unresponsive_node_after_a_timeout() -> None:
    source = a_source(t1=lines(1), t2=lines(2))
    source.endless = True
    assert texts(run(read(source))) == ["1", "the node has not responded for 5 s", "2"]
    assert source.open == 0


def test_merge_logs_shows_other_tasks_after_an_internal_error_in_one_log() -> None:
    found = run(read(a_source(t1=[ZeroDivisionError("division by zero")], t2=lines(1))))
    assert texts(found) == ["internal error: ZeroDivisionError: division by zero", "1"]


def test_merge_logs_replaces_invalid_utf8() -> None:
    (line,) = run(read(a_source(t1=[a_log_line(1, b"\xff\xfe ok", "stderr")])))
    assert (line.line, line.stream) == ("\ufffd\ufffd ok", "stderr")


def test_cancelling_merge_logs_closes_all_streams() -> None:
    async def story() -> None:
        source = a_source(t1=lines(1))
        source.endless = True
        reading = asyncio.ensure_future(read(source))
        await asyncio.sleep(1)
        assert source.open == 2
        reading.cancel()
        await asyncio.gather(reading, return_exceptions=True)
        assert reading.cancelled()
        assert source.open == 0

    run(story())


def test_merge_logs_applies_backpressure_for_a_slow_reader() -> None:
    async def story() -> int:
        source = EndlessLogs()
        merged = merge_logs(VIEW, source.session, TASKS, LogsRequest(name="x"))
        await anext(merged)
        await asyncio.sleep(10)
        await merged.aclose()
        return source.taken

    assert run(story()) <= 4
