"""Streams the cluster state to the dashboard: a full snapshot, then deltas and connection errors."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress

import msgspec

from stackd.api.control.dashboard import (
    EVENTS_SHOWN,
    LAST_DASHBOARD,
    REVISIONS_SHOWN,
    WATCH_DASHBOARD,
    DashboardSnapshot,
    build_table,
    snapshot_delta,
)
from stackd.api.control.service import (
    EVENTS,
    HISTORY,
    NODES,
    SERVICES,
    STATUS,
    TASKS,
    EventsRequest,
    HistoryRequest,
    ListRequest,
)
from stackd.api.rpc.method import Empty
from stackd.base.errors import Refused, StackdError
from stackd.web.cluster_client import ClusterClient

RETRY_SECONDS = 1.0
"""Delay between attempts to reconnect to the cluster."""

ATTEMPTS = 30
"""Number of failed attempts after which the stream ends. The browser opens another, which may reach a better placed manager."""

POLL_INTERVAL_SECONDS = 2.0
"""Poll interval for an older manager that can't stream dashboard updates."""


async def follow_updates(cluster: ClusterClient) -> AsyncGenerator[bytes]:
    """Yield JSON messages that keep the web dashboard up to date, until the user loses access: the full cluster state, then
    changes to it (see `api.control.dashboard`).

    If the connection to the cluster fails, a message gives the reason in its "lost" field. Without a leader, it
    also has the last state that one manager knows.
    """
    failures, has_last_state = 0, False
    while failures < ATTEMPTS:
        try:
            async with aclosing(_stream_updates(cluster)) as updates:
                async for message in updates:
                    failures, has_last_state = 0, False
                    yield message
        except Refused as error:
            yield msgspec.json.encode({"lost": error.message})
            return
        except StackdError as error:
            failures += 1
            message = b"{}" if has_last_state else msgspec.json.encode({"lost": error.message})
            if error.code == "manager.no_leader" and not has_last_state:
                with suppress(StackdError):  # an older manager doesn't have this call
                    message, has_last_state = (await cluster.call(LAST_DASHBOARD, Empty())).news, True
            yield message
        await asyncio.sleep(RETRY_SECONDS)


async def _stream_updates(cluster: ClusterClient) -> AsyncGenerator[bytes]:
    try:
        async with aclosing(cluster.stream(WATCH_DASHBOARD, Empty())) as stream:
            async for one in stream:
                yield one.news
    except StackdError as error:
        if error.code != "api.method.unknown":
            raise
    else:
        return
    async with aclosing(_poll_updates(cluster)) as updates:
        async for message in updates:
            yield message


async def _poll_updates(cluster: ClusterClient) -> AsyncGenerator[bytes]:
    """Poll the cluster state and yield the changes as JSON for the web dashboard. This is a fallback for managers of an older
    version, which can't stream these updates.
    """
    seen: DashboardSnapshot = {}
    while True:
        status = await cluster.call(STATUS, Empty())
        request = EventsRequest(limit=EVENTS_SHOWN)
        found = {
            "clusters": (status,),
            "problems": status.problems or (),
            "sources": status.sources,
            "stacks": status.stacks,
            "services": (await cluster.call(SERVICES, ListRequest())).items,
            "tasks": (await cluster.call(TASKS, ListRequest())).items,
            "nodes": (await cluster.call(NODES, Empty())).items,
            "revisions": (await cluster.call(HISTORY, HistoryRequest(limit=REVISIONS_SHOWN))).items,
            "events": [event async for event in cluster.stream(EVENTS, request)],
        }
        shown = {name: build_table(name, views, seen) for name, views in found.items()}
        yield msgspec.json.encode(snapshot_delta(seen, shown) | ({} if seen else {"whole": True, "lost": ""}))
        seen = shown
        await asyncio.sleep(POLL_INTERVAL_SECONDS)
