"""The dashboard's questions about the past: the usage of a period, and its kept requests."""

from __future__ import annotations

import time
from typing import Annotated

import msgspec

from stackd.api.control.requests import RequestSearch
from stackd.api.control.usage_history import MAX_POINTS, USAGE_HISTORY, UsageHistory, UsageHistoryRequest
from stackd.base.time import MILLISECOND, SECOND, Instant
from stackd.web.cluster_client import ClusterClient
from stackd.web.logs import Milliseconds

MAX_SECONDS = 366 * 86_400


class PeriodQuery(msgspec.Struct, frozen=True, kw_only=True):
    """A period of one service, of a stack, or of all that the user may see. An `until_ms` of 0 means now."""

    stack: str = ""
    service: str = ""
    from_ms: Milliseconds = 0
    until_ms: Milliseconds = 0


class UsageQuery(PeriodQuery, frozen=True, kw_only=True):
    """With `points`, asks for the totals of the services and of the routes, or of one `route`, and for the marks between them.
    Without, asks for a summary of each. The last `seconds` replace the period.
    """

    seconds: Annotated[int, msgspec.Meta(ge=0, le=MAX_SECONDS)] = 0
    points: Annotated[int, msgspec.Meta(ge=0, le=MAX_POINTS)] = 0
    route: str = ""


async def read_usage(cluster: ClusterClient, query: UsageQuery) -> UsageHistory:
    since = time.time_ns() - query.seconds * SECOND if query.seconds else query.from_ms * MILLISECOND
    is_plotted = query.points > 0
    request = UsageHistoryRequest(
        since=Instant(since),
        until=Instant(query.until_ms * MILLISECOND),
        stack=query.stack,
        names=(query.service,) if query.service else (),
        points=query.points,
        totals=is_plotted and not query.route,
        marks=is_plotted,
        masked=is_plotted,
    )
    history = await cluster.call(USAGE_HISTORY, request)
    if not query.route:
        return history
    return msgspec.structs.replace(history, routes=tuple(series for series in history.routes if series.route == query.route))


def request_search(query: PeriodQuery) -> RequestSearch:
    name = query.service or query.stack
    return RequestSearch(
        names=(name,) if name else (), since_ns=query.from_ms * MILLISECOND, until_ns=query.until_ms * MILLISECOND
    )
