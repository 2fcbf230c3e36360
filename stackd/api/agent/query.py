"""The definition of a query: a manager's request to a node that has a single response (design/apis).

USAGE = Query(UsageRequest, UsageReport)              api/agent/messages.py
@USAGE.handler                                        agent/session/queries.py
await session.queries.ask(USAGE, UsageRequest())      on the leader

Each query has its own tags, because released agents couldn't decode a general envelope with a method name.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Coroutine
from dataclasses import dataclass
from typing import Any

from stackd.base.records import Record


class QueryRequest(Record, kw_only=True):
    """Base class of the request of a query. The manager's session fills in its ID, `request`."""

    request: int = 0


class QueryResponse(Record, kw_only=True):
    """Base class of the response of a query. The agent's session fills in the ID of the `request` that it answers."""

    request: int = 0


type Handler[S, Q: QueryRequest, A: QueryResponse] = Callable[[S, Q], Coroutine[Any, Any, A]]

_QUERY_ATTRIBUTE = "_query"


@dataclass(frozen=True)
class Query[Q: QueryRequest, A: QueryResponse]:
    """A request and its response. If it has a `feature`, it is sent only to an agent that advertises that. A query that
    the previous release lacks needs one, because a message that an agent can't decode ends its session.
    """

    request: type[Q]
    response: type[A]
    feature: str = ""

    def is_supported(self, node_features: Collection[str]) -> bool:
        return not self.feature or self.feature in node_features

    def handler[S](self, method: Handler[S, Q, A]) -> Handler[S, Q, A]:
        """Mark a method as the one that answers this query on a node."""
        setattr(method, _QUERY_ATTRIBUTE, self)
        return method


def query_handlers[S](owner: type[S]) -> dict[type[QueryRequest], Handler[S, QueryRequest, QueryResponse]]:
    """Collect the marked methods of a class, keyed by the type of request that each one answers."""
    return {query.request: method for method in vars(owner).values() if (query := getattr(method, _QUERY_ATTRIBUTE, None))}
