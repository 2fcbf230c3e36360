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
from typing import Any

from stackd.api.control.actions import RUN_ACTION, Action, ActionRequest
from stackd.api.control.dashboard import WATCH_DASHBOARD, DashboardDelta
from stackd.api.control.service import WHO
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.api.transport.client import Client
from stackd.api.views import CallerView
from stackd.base.errors import Refused
from stackd.http.server import serve_tcp
from stackd.web.server import LOOPBACK, DashboardApp, serve_dashboard
from stackd.web.sessions import DashboardAddress, SessionStore
from tests.support.fakes.control_server import Daemon


class FakeHandlers:
    def __init__(self) -> None:
        self.actions: list[ActionRequest] = []

    @handles(WHO)
    async def who(self, request: Empty, caller: Caller) -> CallerView:
        return CallerView(name="ann", role="admin")

    @handles(WATCH_DASHBOARD)
    async def picture(self, request: Empty, caller: Caller) -> AsyncIterator[DashboardDelta]:
        yield DashboardDelta(news=b'{"whole": true}')
        await asyncio.Event().wait()

    @handles(RUN_ACTION)
    async def run_action(self, request: ActionRequest, caller: Caller) -> Empty:
        self.actions.append(request)
        return Empty()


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
    handlers = FakeHandlers()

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
        status, (answer,), _ = http_request(f"{address}{home}do/sync", b'{"source": "main", "plan": "d"}', **action_headers)
        assert (status, answer) == (200, "{}")
        assert handlers.actions == [ActionRequest(action=Action.SYNC, source="main", plan="d")]
        for query in ("", "name=web&since_ms=NaN", "name=web&since_ms=-1"):
            assert http_request(f"{address}{home}open-log?{query}", Cookie=cookie)[0] == 400
        assert http_request(f"{address}{home}do/dance", b"{}", **action_headers)[0] == 404
        assert http_request(f"{address}{home}do/sync", b"{}", Cookie=cookie, Origin=address)[0] == 403
        for wrong in ({"X_Stackd_Csrf": ""}, {"Origin": "http://shop.example.com"}):
            assert http_request(f"{address}{home}sign-out", b"{}", **action_headers | wrong)[0] == 403
        assert http_request(f"{address}{home}sign-out", b"{}", **action_headers) == (200, ["{}"], "stackd=")
        for path in ("watch", "open-log?name=web", "read-log?reader=any"):
            assert http_request(f"{address}{home}{path}", Cookie=cookie)[0] == 403
        assert http_request(f"{address}{home}do/sync", b"{}", **action_headers)[0] == 403

    with Daemon(path, handlers):
        asyncio.run(browse())


class HourlyCluster:
    """Fake cluster client whose streams send one message an hour, for ten hours of its own clock."""

    seconds = 0.0

    async def call(self, method: Any, request: Any) -> CallerView:
        return CallerView(name="ann", role="admin")

    async def stream(self, method: Any, request: Any) -> AsyncIterator[Any]:
        for _ in range(10):
            self.seconds += 3600
            yield DashboardDelta(news=b'{"news": 1}')
            await asyncio.sleep(0.001)
        raise Refused("api.access.denied", "the test is over")


def test_dashboard_stream_ends_when_its_session_expires() -> None:
    async def browse() -> list[str]:
        cluster, address = HourlyCluster(), ""
        sessions = SessionStore(DashboardAddress(origins=lambda: (address,), sign_in_hint=""), lambda: cluster.seconds)
        async with serve_tcp(LOOPBACK, 0, DashboardApp(sessions)) as port:
            address = f"http://{LOOPBACK}:{port}"
            code = sessions.invite(cluster, stay_seconds=2.5 * 3600).partition("/#")[2]
            _, (home,), cookie = await asyncio.to_thread(http_request, f"{address}/enter", code.encode(), Origin=address)
            return (await asyncio.to_thread(http_request, f"{address}{home}watch", Cookie=cookie))[1]

    assert sum("news" in line for line in asyncio.run(browse())) <= 2
