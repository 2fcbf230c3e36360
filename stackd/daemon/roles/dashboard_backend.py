"""A manager's answers to the dashboard requests that entry nodes relay (`dashboard_relay`). Every manager serves them."""

from __future__ import annotations

import asyncio
import ipaddress
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing
from functools import cached_property
from typing import TYPE_CHECKING

from stackd.api.dashboard_relay import RELAY_DASHBOARD, RelayedRequest, ResponsePart
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.base.errors import Unavailable
from stackd.daemon.roles.dashboard_sessions import DASHBOARD_PATH, DashboardManager, StoredSessions
from stackd.engine.state.routes.lookups import dashboard_origins
from stackd.http.messages import HttpError, Request, RequestHead, Response

if TYPE_CHECKING:
    from stackd.web.server import DashboardApp

KEEPALIVE_SECONDS = 10.0
"""Interval of the empty parts that tell a slow action from a hung manager."""

PART_BYTES = 256 * 1024

_HINT = "run `stackd ui login`, or ask an admin to create a link with `stackd ui invite NAME`"


class DashboardBackend:
    """Runs relayed requests through the dashboard's HTTP handler."""

    def __init__(self, manager: DashboardManager) -> None:
        self._manager = manager

    @handles(RELAY_DASHBOARD)
    async def relay(self, request: RelayedRequest, caller: Caller) -> AsyncIterator[ResponsePart]:
        if not self._origins():
            raise Unavailable("daemon.ui.none", "this manager knows no host name for the dashboard")
        responding = asyncio.create_task(self._respond(request), name="dashboard request")
        try:
            while not responding.done():
                yield ResponsePart()
                await asyncio.wait([responding], timeout=KEEPALIVE_SECONDS)
        finally:
            responding.cancel()
        response = responding.result()
        yield ResponsePart(status=response.status, headers=tuple(response.headers.items()))
        if isinstance(response.body, bytes):
            for part in _parts(response.body):
                yield part
            return
        async with aclosing(response.body) as chunks:
            if request.method == "HEAD":
                return
            async for chunk in chunks:
                for part in _parts(chunk):
                    yield part

    async def _respond(self, request: RelayedRequest) -> Response:
        if request.headers.get("x-forwarded-proto") != "https":  # the proxy redirects only once it has a certificate
            return HttpError(503, "the dashboard needs HTTPS, and has no certificate yet: run `stackd status`").response
        unread = iter([request.body])

        async def read() -> bytes:
            return next(unread, b"")

        head = RequestHead(request.method, request.path, request.query, request.headers, raw=b"")
        try:
            response = await self._app(Request(head, _client_address(request), b"", read))
        except HttpError as error:
            return error.response
        assert isinstance(response, Response)
        return response

    @cached_property
    def _app(self) -> DashboardApp:
        from stackd.web.server import DashboardApp  # lazy import: many clusters don't share a dashboard
        from stackd.web.sessions import DashboardAddress, SessionStore

        address = DashboardAddress(origins=self._origins, sign_in_hint=_HINT, base_path=DASHBOARD_PATH)
        return DashboardApp(SessionStore(address, time.monotonic, StoredSessions(self._manager)))

    def _origins(self) -> tuple[str, ...]:
        return dashboard_origins(self._manager.writer().view)


def _parts(data: bytes) -> Iterator[ResponsePart]:
    return (ResponsePart(data=data[start : start + PART_BYTES]) for start in range(0, len(data), PART_BYTES))


def _client_address(request: RelayedRequest) -> str:
    try:
        return str(ipaddress.ip_address(request.headers.get("x-real-ip", "").partition("%")[0]))
    except ValueError:
        return ""
