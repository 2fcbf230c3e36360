"""Tests of the local dashboard (`stackd ui`), from the sign-in link to the first snapshot, with a fake daemon on a real
socket.
"""

from __future__ import annotations

import asyncio
import json
import urllib.error
import urllib.request
from collections.abc import AsyncIterator
from pathlib import Path

from stackd.api.control.dashboard import WATCH_DASHBOARD, DashboardDelta
from stackd.api.control.service import SYNC, WHO, SyncRequest
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.api.transport.client import Client
from stackd.api.views import CallerView, StatusView
from stackd.web.server import serve_dashboard
from tests.support.fakes.control_server import Daemon
from tests.support.fakes.control_service import a_status


class FakeHandlers:
    @handles(WHO)
    async def who(self, request: Empty, caller: Caller) -> CallerView:
        return CallerView(name="ann", role="admin")

    @handles(WATCH_DASHBOARD)
    async def picture(self, request: Empty, caller: Caller) -> AsyncIterator[DashboardDelta]:
        yield DashboardDelta(news=b'{"whole": true}')
        await asyncio.Event().wait()

    @handles(SYNC)
    async def sync(self, request: SyncRequest, caller: Caller) -> StatusView:
        return a_status(leader=request.source)


def http_request(url: str, data: bytes | None = None, events: int = 0, **headers: str) -> tuple[int, list[str], str]:
    """Send an HTTP request, and return the status, body lines and cookie. For a stream, read only the first `events` events."""
    request = urllib.request.Request(url, data, {name.replace("_", "-"): value for name, value in headers.items()})
    try:
        with urllib.request.urlopen(request, timeout=10) as answer:
            lines = (
                [answer.readline().decode() for _ in range(1 + 2 * events)] if events else answer.read().decode().splitlines()
            )
            return answer.status, lines, (answer.headers["Set-Cookie"] or "").partition(";")[0]
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode().splitlines(), ""


def test_dashboard_sign_in_link_gives_access_to_updates_and_actions(tmp_path: Path) -> None:
    path = tmp_path / "stackd.sock"

    async def browse() -> None:
        async with serve_dashboard(lambda: Client(f"unix://{path}")) as link:
            await asyncio.to_thread(visit, link)

    def visit(link: str) -> None:
        address, _, code = link.partition("/#")
        assert http_request(f"{address}/")[0] == 200
        assert http_request(f"{address}/elsewhere/watch")[0] == 403
        status, (home,), cookie = http_request(f"{address}/enter", code.encode(), Origin=address)
        assert status == 200
        status, lines, _ = http_request(f"{address}{home}watch", events=2, Cookie=cookie)
        me, whole = (json.loads(line.removeprefix("data: ")) for line in lines[1::2])
        assert me["me"]["name"] == "ann"
        assert whole == {"whole": True}
        action_headers = {"Cookie": cookie, "Origin": address, "X_Stackd_Csrf": me["me"]["csrf"]}
        status, (answer,), _ = http_request(f"{address}{home}do/sync", b'{"source": "main"}', **action_headers)
        assert (status, json.loads(answer)["leader"]) == (200, "main")
        assert http_request(f"{address}{home}do/dance", b"{}", **action_headers)[0] == 404
        assert http_request(f"{address}{home}do/sync", b"{}", Cookie=cookie, Origin=address)[0] == 403

    with Daemon(path, FakeHandlers()):
        asyncio.run(browse())
