"""The queries that the leader has sent to one node, multiplexed on its agent session."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from stackd.api.agent.query import Query, QueryRequest, QueryResponse
from stackd.base.errors import Unavailable
from stackd.manager.dispatcher.requests import RequestTable

QUERY_TIMEOUT_SECONDS = 5.0


class NodeQueries:
    """The unanswered queries to one node. `request` queues a message for the agent, and `features` returns its features."""

    def __init__(self, request: Callable[[QueryRequest], None], features: Callable[[], tuple[str, ...]]) -> None:
        self._tables = defaultdict[type[QueryResponse], RequestTable[Any]](lambda: RequestTable("manager.node.silent"))
        """One table for each type of response, so that an agent can't answer with another type."""
        self._request = request
        self._features = features

    async def ask[Q: QueryRequest, A: QueryResponse](
        self, query: Query[Q, A], request: Q, seconds: float = QUERY_TIMEOUT_SECONDS
    ) -> A:
        """Send a request and return the agent's response. Raises Unavailable if the agent doesn't support the query,
        disconnects, or doesn't respond within `seconds`.
        """
        if not query.is_supported(self._features()):
            raise Unavailable("manager.node.silent", "the node does not support this request")
        table = self._tables[query.response]
        pending = table.open()
        self._request(replace(request, request=pending.number))
        try:
            async with asyncio.timeout(seconds):
                response: A = await pending.receive()
                return response
        except TimeoutError:
            raise Unavailable("manager.node.silent", "the node does not respond") from None
        finally:
            table.close(pending.number)

    def supports[Q: QueryRequest, A: QueryResponse](self, query: Query[Q, A]) -> bool:
        return query.is_supported(self._features())

    def tell[Q: QueryRequest, A: QueryResponse](self, query: Query[Q, A], request: Q) -> None:
        """Send a request whose response doesn't matter, if the agent supports it."""
        if query.is_supported(self._features()):
            self._request(request)

    def on_message(self, response: QueryResponse) -> None:
        """Route a response to the caller that waits for it. A late response is dropped."""
        self._tables[type(response)].deliver(response.request, response)

    def fail_all(self) -> None:
        """Fail all unanswered queries, because the agent has disconnected."""
        for table in self._tables.values():
            table.fail_all()
