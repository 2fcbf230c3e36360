"""Tests of dashboard sign-in, sessions and CSRF protection."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from stackd.http.messages import HttpError, RequestHead
from stackd.web.cluster_client import ClusterClient
from stackd.web.sessions import CODE_SECONDS, DashboardAddress, SessionStore

HERE = "http://127.0.0.1:8400"
THERE = "https://stackd.example.com"
SESSION_SECONDS = 3600.0


class StubClient:
    """A stub cluster client for the user Ann."""

    async def call(self, method: Any, request: Any) -> Any: ...
    def stream(self, method: Any, request: Any) -> Any: ...


ANNS: ClusterClient = StubClient()


def request_head(address: str = HERE, **headers: str) -> RequestHead:
    """Build a same-origin request head. `headers` override the defaults."""
    names = {"host": address.partition("://")[2], "origin": address}
    names |= {name.replace("_", "-"): value for name, value in headers.items()}
    return RequestHead(method="GET", path="/", query="", headers=names, raw=b"")


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def signin(clock: Clock) -> SessionStore:
    return SessionStore(DashboardAddress(origins=lambda: (HERE,), sign_in_hint="ask for one"), clock)


def code_of(signin: SessionStore) -> str:
    return signin.invite(ANNS, SESSION_SECONDS).partition("#")[2]


def cookie_of(signin: SessionStore, address: str = HERE) -> str:
    return asyncio.run(signin.sign_in(request_head(address), code_of(signin)))["Set-Cookie"].partition(";")[0]


def test_sign_in_code_works_only_once(signin: SessionStore) -> None:
    link = signin.invite(ANNS, SESSION_SECONDS)
    assert link.startswith(f"{HERE}/#")
    code = link.partition("#")[2]
    cookie = asyncio.run(signin.sign_in(request_head(), code))["Set-Cookie"]
    assert f"Path=/{signin.base_path}/; HttpOnly; SameSite=Strict; Max-Age=3600" in cookie
    assert signin.authenticate(request_head(cookie=f"other=1; {cookie.partition(';')[0]}"), signin.base_path).cluster is ANNS
    with pytest.raises(HttpError, match="ask for one"):
        asyncio.run(signin.sign_in(request_head(), code))


def test_sign_in_rejects_a_wrong_or_expired_code(signin: SessionStore, clock: Clock) -> None:
    code = code_of(signin)
    for wrong in ("", "guessed", "é", code[:-1]):
        with pytest.raises(HttpError, match="already used"):
            asyncio.run(signin.sign_in(request_head(), wrong))
    clock.now = CODE_SECONDS + 1
    with pytest.raises(HttpError, match="has expired"):
        asyncio.run(signin.sign_in(request_head(), code))


def test_dashboard_session_expires_after_its_lifetime(signin: SessionStore, clock: Clock) -> None:
    cookie = cookie_of(signin)
    clock.now = SESSION_SECONDS - 1
    signin.authenticate(request_head(cookie=cookie), signin.base_path)
    clock.now = SESSION_SECONDS + 1
    with pytest.raises(HttpError, match="not signed in"):
        signin.authenticate(request_head(cookie=cookie), signin.base_path)


def test_dashboard_rejects_a_missing_cookie_or_a_wrong_secret_url_prefix(signin: SessionStore) -> None:
    cookie = cookie_of(signin)
    for head, home in (
        (request_head(), signin.base_path),
        (request_head(cookie="stackd=guessed"), signin.base_path),
        (request_head(cookie="stackd="), signin.base_path),
        (request_head(cookie=cookie), "guessed"),
    ):
        with pytest.raises(HttpError, match="not signed in"):
            signin.authenticate(head, home)


def test_dashboard_rejects_an_unexpected_host_header(signin: SessionStore) -> None:
    cookie = cookie_of(signin)
    for host in ("localhost:8400", "evil.example:8400", "127.0.0.1"):
        with pytest.raises(HttpError, match="invalid Host header"):
            signin.authenticate(request_head(f"http://{host}", cookie=cookie), signin.base_path)


def test_dashboard_action_requires_the_csrf_token_and_the_same_origin(signin: SessionStore) -> None:
    cookie = cookie_of(signin)
    csrf = signin.authenticate(request_head(cookie=cookie), signin.base_path).csrf
    signin.authenticate_change(request_head(cookie=cookie, x_stackd_csrf=csrf), signin.base_path)
    for headers, message in (
        ({"cookie": cookie}, "invalid CSRF token"),
        ({"cookie": cookie, "x_stackd_csrf": "guessed"}, "invalid CSRF token"),
        ({"cookie": cookie, "x_stackd_csrf": csrf, "origin": "http://evil.example"}, "cross-origin request"),
    ):
        with pytest.raises(HttpError, match=message):
            signin.authenticate_change(request_head(**headers), signin.base_path)


def test_csrf_token_of_one_session_is_rejected_in_another(signin: SessionStore) -> None:
    anns, bens = cookie_of(signin), cookie_of(signin)
    csrf = signin.authenticate(request_head(cookie=anns), signin.base_path).csrf
    with pytest.raises(HttpError, match="invalid CSRF token"):
        signin.authenticate_change(request_head(cookie=bens, x_stackd_csrf=csrf), signin.base_path)


def test_session_cookie_over_https_is_secure_and_host_only(clock: Clock) -> None:
    signin = SessionStore(
        DashboardAddress(origins=lambda: (THERE, "https://10.0.0.1:2380"), sign_in_hint="ask", base_path="page"), clock
    )
    assert signin.invite(ANNS, SESSION_SECONDS).startswith(f"{THERE}/#")
    cookie = asyncio.run(signin.sign_in(request_head(THERE), code_of(signin)))["Set-Cookie"]
    assert cookie.startswith("__Host-stackd=")
    assert "Path=/; HttpOnly; SameSite=Strict; Max-Age=3600; Secure" in cookie
    signin.authenticate(request_head("https://10.0.0.1:2380", cookie=cookie.partition(";")[0]), "page")


def test_action_from_one_address_of_the_dashboard_is_rejected_at_another(clock: Clock) -> None:
    other = "http://dashboard.test:8080"
    signin = SessionStore(DashboardAddress(origins=lambda: (HERE, other), sign_in_hint="ask for one"), clock)
    cookie = cookie_of(signin)
    csrf = signin.authenticate(request_head(cookie=cookie), signin.base_path).csrf
    signin.authenticate_change(request_head(cookie=cookie, x_stackd_csrf=csrf), signin.base_path)
    with pytest.raises(HttpError, match="cross-origin request"):
        signin.authenticate_change(request_head(cookie=cookie, x_stackd_csrf=csrf, origin=other), signin.base_path)
