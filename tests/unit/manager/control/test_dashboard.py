"""Tests that the dashboard's snapshot and deltas agree with the other RPCs."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from typing import Any

import msgspec
import pytest

from stackd.api.control.dashboard import WATCH_DASHBOARD
from stackd.api.control.service import EVENTS, NODES, SERVICES, STATUS, TASKS, Empty, EventsRequest, ListRequest, ScaleRequest
from stackd.api.control.service import SCALE as SCALE_SERVICE
from stackd.base.errors import Unavailable
from tests.support.builders.live_manager import ANN, LiveManager, play
from tests.support.simulator.stacks import a_service, a_stack


class DashboardClient:
    """Fake dashboard client that applies the deltas it receives."""

    def __init__(self, news: AsyncIterator[Any]) -> None:
        self.tables: dict[str, dict[str, Any]] = {}
        self.told = 0
        self._news = news

    async def receive(self) -> dict[str, Any]:
        message = json.loads((await anext(self._news)).news)
        self.told += 1
        if message.get("whole"):
            self.tables = {}
        for name, records in message.items():
            if isinstance(records, list):
                key = {"tasks": "id", "services": "name", "nodes": "id", "events": "seq", "clusters": "cluster_id"}.get(name)
                for record in records if key else ():
                    self.tables.setdefault(name, {})[str(record[key])] = record
        for name, keys in message.get("gone", {}).items():
            for key in keys:
                self.tables.get(name, {}).pop(key, None)
        return message


async def rpc_results(manager: LiveManager) -> dict[str, dict[str, Any]]:
    def records(views: Any, key: str) -> dict[str, Any]:
        return {str(record[key]): record for record in json.loads(msgspec.json.encode(views))}

    calls = manager.calls
    return {
        "tasks": records((await calls.call(TASKS, ListRequest(), ANN)).items, "id"),
        "services": records((await calls.call(SERVICES, ListRequest(), ANN)).items, "name"),
        "nodes": records((await calls.call(NODES, Empty(), ANN)).items, "id"),
        "events": records([event async for event in calls.stream(EVENTS, EventsRequest(limit=300), ANN)], "seq"),
        "clusters": records([await calls.call(STATUS, Empty(), ANN)], "cluster_id"),
    }


async def caught_up(manager: LiveManager, client: DashboardClient) -> None:
    """Read deltas until the client's tables match the results of the other RPCs."""
    until = asyncio.get_running_loop().time() + 60
    while wrong := {
        name: (client.tables.get(name, {}), rows)
        for name, rows in (await rpc_results(manager)).items()
        if client.tables.get(name, {}) != rows
    }:
        assert asyncio.get_running_loop().time() < until, wrong
        await client.receive()


def test_dashboard_built_from_incremental_updates_matches_the_results_of_the_list_rpcs() -> None:
    async def story(manager: LiveManager) -> None:
        client = DashboardClient(manager.calls.stream(WATCH_DASHBOARD, Empty(), ANN))
        await caught_up(manager, client)
        await manager.apply(a_stack("shop", a_service(replicas=3), a_service("db")))
        await caught_up(manager, client)
        await manager.settle()
        await caught_up(manager, client)
        await manager.calls.call(SCALE_SERVICE, ScaleRequest(name="shop_web", replicas=1), ANN)
        await manager.settle()
        await caught_up(manager, client)
        await manager.apply(a_stack("shop", a_service(image="img:v2")))
        await manager.settle()
        await caught_up(manager, client)
        assert "shop_db" not in client.tables["services"]

    play(story)


def test_dashboard_refreshes_tasks_when_their_service_or_node_changes() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(a_stack("shop", a_service(replicas=20)))
        await manager.settle()
        client = DashboardClient(manager.calls.stream(WATCH_DASHBOARD, Empty(), ANN))
        await caught_up(manager, client)
        known = manager.registration()
        description = msgspec.structs.replace(known.description, hostname="renamed")
        await manager.submit(msgspec.structs.replace(known, description=description))
        await client.receive()
        assert {task["node"] for task in client.tables["tasks"].values()} == {"renamed"}
        await manager.apply(a_stack("shop", a_service(replicas=20, image="img:v2")))
        await client.receive()
        assert not any(task["current"] for task in client.tables["tasks"].values() if task["image"] != "img:v2")
        await manager.settle()
        await caught_up(manager, client)
        await manager.calls.call(SCALE_SERVICE, ScaleRequest(name="shop_web", replicas=19), ANN)
        await manager.settle()
        await caught_up(manager, client)

    play(story)


def test_ten_dashboard_viewers_share_one_refresh() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(a_stack("shop", a_service(replicas=3)))
        await manager.settle()
        clients = [DashboardClient(manager.calls.stream(WATCH_DASHBOARD, Empty(), ANN)) for _ in range(10)]
        first = await asyncio.gather(*(client.receive() for client in clients))
        assert all(message == first[0] for message in first)
        assert first[0]["whole"]
        await manager.apply(a_stack("shop", a_service(replicas=3, image="img:v2")))
        await manager.settle()
        began = asyncio.get_running_loop().time()
        await asyncio.gather(*(caught_up(manager, client) for client in clients))
        assert asyncio.get_running_loop().time() - began < 2, "they don't queue up for a look of their own"
        assert clients[0].tables == clients[9].tables

    play(story)


def test_idle_dashboard_stream_sends_keepalives() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.settle()
        client = DashboardClient(manager.calls.stream(WATCH_DASHBOARD, Empty(), ANN))
        await client.receive()
        began = asyncio.get_running_loop().time()
        assert await client.receive() == {}
        assert asyncio.get_running_loop().time() - began <= 16

    play(story)


def test_dashboard_stream_ends_when_its_manager_stops_leading() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.settle()
        client = DashboardClient(manager.calls.stream(WATCH_DASHBOARD, Empty(), ANN))
        await client.receive()
        manager.consensus.step_down()
        with pytest.raises(Unavailable, match="no longer the leader"):
            await client.receive()

    play(story)
