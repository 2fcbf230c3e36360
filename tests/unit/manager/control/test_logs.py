"""Logs of several tasks as one, so far."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from stackd.api.agent.messages import LOG_WINDOW, LogLine
from stackd.api.control.service import LogsRequest
from stackd.api.views import LogLineView
from stackd.base.errors import Unavailable
from stackd.engine.state.model import Task
from stackd.engine.state.store import Store
from stackd.manager.control.logs import merge_logs
from stackd.simulation.loop import run
from tests.support.builders.live_manager import MemoryLogs, Torrent, a_log_line, first
from tests.support.builders.manager import a_task

VIEW = Store().view
TASKS = [a_task("t1"), a_task("t2")]
AWAY = Unavailable("manager.logs.unavailable", "node n1 is not connected")


def lines(*times: int) -> list[LogLine | Exception]:
    return [a_log_line(at, str(at).encode()) for at in times]


def a_source(**content: list[LogLine | Exception]) -> MemoryLogs:
    source = MemoryLogs()
    source.lines = dict(content)
    return source


async def read(source: MemoryLogs, tasks: Sequence[Task] = TASKS) -> list[LogLineView]:
    merged = merge_logs(VIEW, source.session, tasks, LogsRequest(name="shop_web"))
    return [line async for block in merged for line in block]


def said(found: Sequence[LogLineView]) -> list[str]:
    return [line.line or line.warning for line in found]


def test_lines_of_all_tasks_come_in_order_of_time() -> None:
    source = a_source(t1=lines(1, 4, 5), t2=lines(2, 3, 6))
    assert said(run(read(source))) == ["1", "2", "3", "4", "5", "6"]
    assert source.open == 0


def test_no_block_is_larger_than_a_message_may_be() -> None:
    async def story() -> list[int]:
        source = Torrent(lines=LOG_WINDOW)
        merged = merge_logs(VIEW, source.session, TASKS, LogsRequest(name="x"))
        return [len(block) for block in await first(merged, 3)]

    assert run(story()) == [LOG_WINDOW] * 3


def test_no_task_has_no_lines() -> None:
    assert run(read(a_source(), [])) == []


def test_a_node_that_is_away_costs_one_warning_and_nothing_else() -> None:
    found = run(read(a_source(t1=[AWAY], t2=lines(1, 2), t3=[AWAY]), [*TASKS, a_task("t3")]))
    assert said(found) == ["node n1 is not connected", "1", "2"]


def test_a_stream_that_breaks_keeps_what_came_before() -> None:
    found = run(read(a_source(t1=[*lines(1), AWAY], t2=lines(5))))
    assert said(found) == ["1", "node n1 is not connected", "5"]


def test_a_node_that_does_not_answer_costs_a_warning_after_a_while() -> None:
    source = a_source(t1=lines(1), t2=lines(2))
    source.endless = True
    assert said(run(read(source))) == ["1", "the node has not answered for 5 s", "2"]
    assert source.open == 0


def test_a_fault_of_ours_with_one_log_does_not_hide_the_others() -> None:
    found = run(read(a_source(t1=[ZeroDivisionError("division by zero")], t2=lines(1))))
    assert said(found) == ["internal error: ZeroDivisionError: division by zero", "1"]


def test_bytes_that_are_no_text_are_shown_all_the_same() -> None:
    (line,) = run(read(a_source(t1=[a_log_line(1, b"\xff\xfe ok", "stderr")])))
    assert (line.line, line.stream) == ("\ufffd\ufffd ok", "stderr")


def test_a_cancelled_reader_ends_every_stream_also_in_the_middle_of_a_wait() -> None:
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


def test_a_slow_reader_holds_the_streams_back() -> None:
    async def story() -> int:
        source = Torrent()
        merged = merge_logs(VIEW, source.session, TASKS, LogsRequest(name="x"))
        await anext(merged)
        await asyncio.sleep(10)
        await merged.aclose()
        return source.taken

    assert run(story()) <= 4
