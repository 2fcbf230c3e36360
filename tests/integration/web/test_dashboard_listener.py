"""Tests of the dashboard served by a manager (`--ui-addr`): invitations, TLS and role checks."""

from __future__ import annotations

import asyncio
import http.client
import json
import ssl
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from msgspec.structs import replace

from stackd.api.node import Invitation, InviteRequest
from stackd.base.errors import NotFound, Refused
from stackd.daemon.clock import SystemClock
from stackd.daemon.listeners.dashboard import DashboardDeps, DashboardListener
from stackd.daemon.listeners.no_dashboard import NoDashboard
from stackd.engine.admit.inputs import CreateAuthority, PutUser, RemoveUser
from stackd.engine.state.values import SYSTEM, Role, UserRole
from stackd.manager.auth.issuer import Issuer, new_authority
from stackd.security.keys import Purpose
from tests.support.builders.live_manager import ANN, NODE, LiveManager
from tests.support.clients.browser import Browser
from tests.support.hosts.namespaces import loopback_host
from tests.support.hosts.node import free_port
from tests.support.simulator.stacks import a_service, a_stack

SECONDS = 20
HERE = "127.0.0.1"


class BrowserClient:
    """An HTTP client that acts as a browser, either trusting the cluster CA or connecting through a proxy."""

    def __init__(self, port: int, roots: bytes, host: str = "") -> None:
        self._context = ssl.create_default_context(cadata=roots.decode()) if roots else None
        self._port = port
        self.host = host or f"{HERE}:{port}"
        self.origin = f"https://{self.host}"
        self.cookie = ""
        self.home = ""

    async def request(self, method: str, path: str, body: str = "", **headers: str) -> tuple[int, str]:
        return await asyncio.to_thread(self._request, method, path, body, headers)

    def _request(self, method: str, path: str, body: str, headers: dict[str, str]) -> tuple[int, str]:
        given = {"Host": self.host, "Origin": self.origin, "Cookie": self.cookie} | headers
        connection = (
            http.client.HTTPSConnection(HERE, self._port, timeout=SECONDS, context=self._context)
            if self._context
            else http.client.HTTPConnection(HERE, self._port, timeout=SECONDS)
        )
        connection.request(method, path, body, given)
        response = connection.getresponse()
        if cookie := response.getheader("Set-Cookie"):
            assert "; Secure" in cookie
            self.cookie = cookie.partition(";")[0]
        if response.getheader("Content-Type") == "text/event-stream":
            text = response.readline().decode() + response.readline().decode() + response.readline().decode()
        else:
            text = response.read().decode()
        connection.close()
        return response.status, text

    async def sign_in(self, invitation: Invitation) -> int:
        link, _, code = invitation.url.partition("/#")
        assert link == self.origin
        status, self.home = await self.request("POST", "/enter", code)
        return status


def run_scenario(
    address: str, scenario: Callable[[LiveManager, DashboardListener, int, Issuer], Awaitable[None]], url: str = ""
) -> None:
    async def main() -> None:
        async with LiveManager().running(node=False) as manager:
            joining = manager.registration()
            await manager.submit(replace(joining, node=replace(joining.node, role=Role.MANAGER)))
            clock = SystemClock()
            sealer = manager.key.sealer(Purpose.AUTHORITY)
            await manager.submit(CreateAuthority(authority=new_authority(sealer, "shop", clock.now()), principal=SYSTEM))
            issuer = Issuer(lambda: manager.view.authority, sealer, clock)
            node = DashboardDeps(
                calls=lambda: manager.calls,
                writer=lambda: manager.writer,
                has_leader=lambda: True,
                issuer=lambda: issuer,
                node_id=lambda: NODE,
                places=lambda: (HERE, "localhost"),
                clock=clock,
            )
            for name, role in (("ann", UserRole.VIEWER), ("ben", UserRole.DEPLOYER)):
                await manager.submit(PutUser(name=name, role=role, principal=SYSTEM))
            await manager.apply(a_stack("shop", a_service(replicas=2)))
            page = DashboardListener(node, address, url)
            async with page.serving() as port:
                await scenario(manager, page, port, issuer)

    asyncio.run(main())


async def invited(page: DashboardListener | NoDashboard, user: str) -> Invitation:
    return await page.invite(InviteRequest(user=user, stay_seconds=60), ANN)


def test_dashboard_invitation_signs_in_one_browser_with_the_role_of_its_user() -> None:
    async def scenario(manager: LiveManager, page: DashboardListener, port: int, issuer: Issuer) -> None:
        phone, other = BrowserClient(port, issuer.roots), BrowserClient(port, issuer.roots)
        assert (await phone.request("GET", "/page/"))[0] == 403
        invitation = await invited(page, "ann")
        assert invitation.role == "viewer"
        assert await phone.sign_in(invitation) == 200
        assert await other.sign_in(invitation) == 403
        assert (await phone.request("GET", phone.home))[0] == 200

        _, event = await phone.request("GET", f"{phone.home}watch")
        me = json.loads(event.splitlines()[1].removeprefix("data: "))["me"]
        assert (me["name"], me["role"]) == ("ann", "viewer")
        scale: dict[str, Any] = {"body": '{"service": "shop_web", "value": 3}', "X-Stackd-Csrf": me["csrf"]}
        status, text = await phone.request("POST", f"{phone.home}do/scale", **scale)
        assert status == 409
        assert "ann has the role viewer" in text
        assert (await phone.request("POST", f"{phone.home}do/scale", scale["body"]))[0] == 403

        assert await other.sign_in(await invited(page, "ben")) == 200
        _, event = await other.request("GET", f"{other.home}watch")
        scale["X-Stackd-Csrf"] = json.loads(event.splitlines()[1].removeprefix("data: "))["me"]["csrf"]
        _, plan = await other.request("POST", f"{other.home}plan/scale", **scale)
        scale["body"] = json.dumps({"service": "shop_web", "value": 3, "plan": json.loads(plan)["digest"]})
        assert (await other.request("POST", f"{other.home}do/scale", **scale))[0] == 200
        assert manager.service().settings.replicas == 3
        assert {str(one.principal) for one in manager.view.events_after(0)} >= {"certificate:ben"}

        await manager.submit(RemoveUser(name="ben", principal=SYSTEM))
        assert (await other.request("GET", f"{other.home}why?name=shop_web"))[0] == 403  # his sign-in has ended with him

    run_scenario(f"0.0.0.0:{free_port()}", scenario)


def test_dashboard_behind_a_proxy_accepts_only_its_public_host_name() -> None:
    async def scenario(manager: LiveManager, page: DashboardListener, port: int, issuer: Issuer) -> None:
        phone = BrowserClient(port, b"", host="stackd.example.com")
        assert await phone.sign_in(await invited(page, "ann")) == 200
        assert (await phone.request("GET", phone.home))[0] == 200
        phone.host = f"{HERE}:{port}"
        assert (await phone.request("GET", phone.home))[0] == 403

    run_scenario(f"{HERE}:{free_port()}", scenario, url="https://stackd.example.com/")


def test_invitation_is_stored_in_the_cluster() -> None:
    async def scenario(manager: LiveManager, page: DashboardListener, port: int, issuer: Issuer) -> None:
        browser = BrowserClient(port, issuer.roots)
        await browser.sign_in(stored := await invited(page, "ann"))
        assert [one.id for one in manager.view.sign_ins.values()] == [stored.id]
        assert (stored.not_stored, (await browser.request("GET", "/page/"))[0]) == ("", 200)

    run_scenario(f"0.0.0.0:{free_port()}", scenario)


def test_dashboard_invite_fails_for_an_unknown_user_or_without_ui_addr() -> None:
    async def scenario(manager: LiveManager, page: DashboardListener, port: int, issuer: Issuer) -> None:
        with pytest.raises(NotFound, match='user "eve" not found'):
            await invited(page, "eve")
        with pytest.raises(Refused, match="does not serve the dashboard"):
            await invited(NoDashboard(), "ann")

    run_scenario(f"{HERE}:{free_port()}", scenario)


@pytest.mark.needs("chromium", "net")
def test_link_from_another_site_opens_the_history_in_a_signed_in_browser(tmp_path) -> None:
    def follow(invitation: str) -> None:
        with Browser(tmp_path, enter=host.enter) as browser:
            browser.open(invitation, "shop")
            browser.open(f"data:text/html,<a href='{invitation.partition('#')[0]}%23/history'>Details</a>", "Details")
            browser.run("document.querySelector('a').click()")
            browser.wait_for("applied by hand")
            assert browser.run("location.pathname + location.hash") == "/page/#/history"

    async def scenario(manager: LiveManager, page: DashboardListener, port: int, issuer: Issuer) -> None:
        await asyncio.to_thread(follow, (await invited(page, "ann")).url)

    with loopback_host() as host:  # Chromium aborts a load when another test adds an interface
        host.call(lambda: run_scenario(f"{HERE}:{free_port()}", scenario))
