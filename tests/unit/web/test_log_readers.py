"""Tests of the readers that collect logs for the dashboard's panes."""

import asyncio

import pytest

from stackd.api.views import LogLineView
from stackd.base.errors import Unavailable
from stackd.web import logs
from stackd.web.logs import LINES_KEPT, TAIL, LogQuery, LogReader, LogReaders
from stackd.web.sessions import BrowserSession

SHOP = LogQuery(name="shop")


class Cluster:
    """Answers each request for logs with these blocks."""

    def __init__(self, *blocks):
        self._blocks = blocks

    async def stream(self, method, request):
        for block in self._blocks:
            yield block


def test_reader_keeps_the_newest_lines_of_all_tasks_in_order():
    def tail(task):
        times = (f"2026-05-01T12:00:00.{number:03}Z" for number in range(TAIL))
        return [LogLineView(at=at, task=f"web.{task}", node="host1", stream="stdout", line="up") for at in times]

    async def read():
        reader = LogReader(Cluster(*map(tail, range(22))), SHOP)
        await asyncio.sleep(0)
        return reader.take(), reader.take()

    first, second = asyncio.run(read())
    assert (len(first.lines), len({line.task for line in first.lines})) == (LINES_KEPT, 22)
    assert [line.at for line in first.lines] == sorted(line.at for line in first.lines)
    assert (second.lines, second.has_ended) == ([], True)


def test_reader_belongs_to_its_session_and_makes_room_once_it_is_abandoned(monkeypatch):
    monkeypatch.setattr(logs, "MAX_READERS", 1)
    monkeypatch.setattr(logs, "IDLE_SECONDS", 0)

    async def scenario():
        readers = LogReaders()
        ann, ben = (BrowserSession(cluster=Cluster(), key=key) for key in ("ann", "ben"))
        id = (await readers.open(ann, SHOP))["reader"]
        readers.close(ben, id)
        assert readers.read(ben, id).failure
        assert not readers.read(ann, id).failure
        with pytest.raises(Unavailable, match="open already"):
            await readers.open(ben, SHOP)
        await asyncio.sleep(0.001)  # timers fire in the order of their times
        assert readers.read(ann, id).failure
        await readers.open(ben, SHOP)

    asyncio.run(scenario())
