"""What the page is told of the cluster, for as long as it is open: everything, then what is new, and when nobody answers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing

import msgspec

from stackd.api.control.dashboard import EVENTS_SHOWN, PICTURE, REVISIONS_SHOWN, Picture, news, table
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
from stackd.web.cluster_client import Cluster

AGAIN_SECONDS = 1.0
"""Between two tries to reach a cluster that doesn't answer."""

EARLIER_SECONDS = 2.0
"""Between two looks at a manager that has to be asked for everything."""


async def follow_picture(cluster: Cluster) -> AsyncGenerator[bytes]:
    """JSON objects as `api.control.dashboard` has them; one with "lost" says why the cluster doesn't answer. Ends when the person may see
    it no longer."""
    while True:
        try:
            async with aclosing(_told(cluster)) as told:
                async for message in told:
                    yield message
        except Refused as error:
            yield msgspec.json.encode({"lost": error.message})
            return
        except StackdError as error:
            yield msgspec.json.encode({"lost": error.message})
        await asyncio.sleep(AGAIN_SECONDS)


async def _told(cluster: Cluster) -> AsyncGenerator[bytes]:
    try:
        async with aclosing(cluster.stream(PICTURE, Empty())) as pictures:
            async for one in pictures:
                yield one.news
    except StackdError as error:
        if error.code != "api.method.unknown":
            raise
    else:
        return
    async with aclosing(_asked_for(cluster)) as told:
        async for message in told:
            yield message


async def _asked_for(cluster: Cluster) -> AsyncGenerator[bytes]:
    """The same of a manager of an earlier version, which keeps no picture."""
    seen: Picture = {}
    while True:
        status = await cluster.call(STATUS, Empty())
        asked = EventsRequest(limit=EVENTS_SHOWN)
        found = {
            "clusters": (status,),
            "problems": status.problems or (),
            "sources": status.sources,
            "stacks": status.stacks,
            "services": (await cluster.call(SERVICES, ListRequest())).items,
            "tasks": (await cluster.call(TASKS, ListRequest())).items,
            "nodes": (await cluster.call(NODES, Empty())).items,
            "revisions": (await cluster.call(HISTORY, HistoryRequest(limit=REVISIONS_SHOWN))).items,
            "events": [event async for event in cluster.stream(EVENTS, asked)],
        }
        shown = {name: table(name, views, seen) for name, views in found.items()}
        yield msgspec.json.encode(news(seen, shown) | ({} if seen else {"whole": True, "lost": ""}))
        seen = shown
        await asyncio.sleep(EARLIER_SECONDS)
