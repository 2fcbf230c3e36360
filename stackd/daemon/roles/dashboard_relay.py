"""Passes the dashboard requests of this entry node's proxy to a manager, over the cluster's mutual TLS.

A read goes to each manager in turn until one answers. A change is sent only once, because a failure doesn't show whether it was
made.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress

from stackd.api.dashboard_relay import RELAY_DASHBOARD, RelayedRequest, ResponsePart
from stackd.api.rpc.method import Caller, Unary
from stackd.base.errors import StackdError, Unavailable
from stackd.base.ids import NodeId
from stackd.daemon.roles.base import Role
from stackd.daemon.roles.manager_client import ManagerClient
from stackd.daemon.roles.manager_code import is_manager
from stackd.engine.state.values import Principal, PrincipalKind
from stackd.http.messages import HttpError, Request, Response

log = logging.getLogger(__name__)

BODY_BYTES = 64 * 1024

Parts = AsyncGenerator[ResponsePart]


_THIS_NODE = ""


class ManagerChannels:
    """The ways from a node to its managers, which change with its role."""

    def __init__(self, node_id: NodeId, role: Callable[[], Role | None], client: Callable[[], ManagerClient | None]) -> None:
        self._caller = Caller(principal=Principal(kind=PrincipalKind.NODE, name=node_id))
        self._role = role
        self._client = client

    def managers(self) -> tuple[str, ...]:
        """Return this node, if it is a manager, and then the managers' addresses, the leader's first."""
        others = tuple(client.managers()) if (client := self._client()) is not None else ()
        return (_THIS_NODE, *others) if is_manager(self._role()) else others

    def send(self, manager: str, request: RelayedRequest) -> Parts:
        if manager == _THIS_NODE and (role := self._role()) is not None:
            return role.calls.stream(RELAY_DASHBOARD, request, self._caller)
        if manager != _THIS_NODE and (client := self._client()) is not None:
            return client.stream_from(manager, RELAY_DASHBOARD, request)
        raise Unavailable("daemon.changing", "this node is changing its role")

    async def call[Q, A](self, method: Unary[Q, A], request: Q) -> A:
        """Call the leader, through this node if it is a manager. Raises the call's StackdError, or Unavailable."""
        if (role := self._role()) is not None and is_manager(role):
            return await role.calls.call(method, request, self._caller)
        if (client := self._client()) is not None:
            return await client.call(method, request)
        raise Unavailable("daemon.changing", "this node is changing its role")


class DashboardRelay:
    """The HTTP handler behind the proxy."""

    def __init__(self, channels: ManagerChannels) -> None:
        self._channels = channels
        self._preferred: tuple[str, ...] = ()
        self._order: list[str] = []
        """The preferred order, with the managers that have failed since it last changed moved to the end."""

    async def __call__(self, request: Request) -> Response:
        try:
            return await self._relay(request)
        except StackdError:
            raise HttpError(502, "the manager did not answer: check whether the request took effect") from None

    async def _relay(self, request: Request) -> Response:
        head, body = request.head, await request.body(BODY_BYTES)
        relayed = RelayedRequest(method=head.method, path=head.path, query=head.query, headers=dict(head.headers), body=body)
        if head.method in ("GET", "HEAD"):
            _, first, rest = await self._ask_any(relayed)
        else:
            manager, _, rest = await self._ask_any(RelayedRequest(method="HEAD", path="/", headers={}))
            await rest.aclose()
            first, rest = await self._ask(manager, relayed)
        headers = dict(first.headers)
        if headers.get("Content-Type") == "text/event-stream" and head.method == "GET":
            return Response(first.status, _events(rest), headers)
        return Response(first.status, b"".join([part.data async for part in rest]), headers)

    async def _ask_any(self, request: RelayedRequest) -> tuple[str, ResponsePart, Parts]:
        if (preferred := self._channels.managers()) != self._preferred:
            self._preferred, self._order = preferred, list(preferred)
        for manager in tuple(self._order):
            try:
                return manager, *await self._ask(manager, request)
            except StackdError as error:
                log.debug("a manager did not serve the dashboard: reason=%s", error.message)
                self._order.sort(key=manager.__eq__)
        raise HttpError(503, "this entry node can't reach a manager", {"Retry-After": "1"})

    async def _ask(self, manager: str, request: RelayedRequest) -> tuple[ResponsePart, Parts]:
        """Return the head of a manager's response, and the parts that follow it."""
        parts = self._channels.send(manager, request)
        async for part in parts:
            if part.status:
                return part, parts
        raise Unavailable("api.manager.unreachable", "the manager ended the request without a response")


async def _events(parts: Parts) -> AsyncGenerator[bytes]:
    with suppress(StackdError):  # the browser reconnects, and gets another manager
        async with aclosing(parts):
            async for part in parts:
                yield part.data
