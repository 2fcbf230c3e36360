"""Tests of the dashboard's async adapter for the blocking daemon client, and of its update stream."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import aclosing
from pathlib import Path
from typing import Any

import pytest

from stackd.api.control.dashboard import WATCH_DASHBOARD, DashboardDelta
from stackd.api.control.service import EVENTS, WHO, EventsRequest
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.api.transport.client import Client
from stackd.api.views import CallerView, EventView
from stackd.base.errors import Refused
from stackd.web.cluster_client import ThreadedClusterClient
from stackd.web.updates import follow_updates
from tests.support.fakes.control_server import Daemon
from tests.support.fakes.control_service import an_event


class FakeHandlers:
    def __init__(self) -> None:
        self.streams = 0

    @handles(WHO)
    async def who(self, request: Empty, caller: Caller) -> CallerView:
        return CallerView(name="ann", role="admin")

    @handles(EVENTS)
    async def events(self, request: EventsRequest, caller: Caller) -> AsyncIterator[EventView]:
        self.streams += 1
        try:
            for seq in range(1000):
                yield an_event(seq)
                await asyncio.sleep(0)
            if request.stack:
                raise Refused("stack.unknown", "no such stack")
            await asyncio.Event().wait()
        finally:
            self.streams -= 1

    @handles(WATCH_DASHBOARD)
    async def picture(self, request: Empty, caller: Caller) -> AsyncIterator[DashboardDelta]:
        yield DashboardDelta(news=b'{"whole": true}')
        raise Refused("api.access.denied", "ann may not call Picture any more")


def run_scenario(tmp_path: Path, scenario: Any, handler: Any = None) -> Any:
    path = tmp_path / "stackd.sock"
    with Daemon(path, handler or FakeHandlers()):
        return asyncio.run(asyncio.wait_for(scenario(ThreadedClusterClient(lambda: Client(f"unix://{path}"))), 30))


def test_threaded_cluster_client_returns_responses_and_stream_errors(tmp_path: Path) -> None:
    async def scenario(cluster: ThreadedClusterClient) -> None:
        assert (await cluster.call(WHO, Empty())).name == "ann"
        events = cluster.stream(EVENTS, EventsRequest(stack="shop"))
        assert [(await anext(events)).seq for _ in range(1000)] == list(range(1000))
        with pytest.raises(Refused, match="no such stack"):
            await anext(events)

    run_scenario(tmp_path, scenario)


def test_closing_a_dashboard_stream_cancels_it_on_the_daemon(tmp_path: Path) -> None:
    handler = FakeHandlers()

    async def scenario(cluster: ThreadedClusterClient) -> None:
        async with aclosing(cluster.stream(EVENTS, EventsRequest())) as events:
            assert (await anext(events)).seq == 0
        while handler.streams:
            await asyncio.sleep(0.01)

    run_scenario(tmp_path, scenario, handler)


def test_dashboard_updates_end_with_a_message_when_access_is_revoked(tmp_path: Path) -> None:
    async def scenario(cluster: ThreadedClusterClient) -> list[Any]:
        return [json.loads(message) async for message in follow_updates(cluster)]

    assert run_scenario(tmp_path, scenario) == [{"whole": True}, {"lost": "ann may not call Picture any more", "denied": True}]
