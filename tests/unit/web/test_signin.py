"""Tests of dashboard sign-in, sessions and CSRF protection."""

from __future__ import annotations

from typing import Any

import pytest

from stackd.http.messages import HttpError, RequestHead
from stackd.web.cluster_client import Cluster
from stackd.web.sessions import CODE_SECONDS, Place, SignIn

HERE = "http://127.0.0.1:8400"
THERE = "https://stackd.example.com"
STAY = 3600.0


class Anns:
    """A stub cluster client for the user Ann."""

    async def call(self, method: Any, request: Any) -> Any: ...
    def stream(self, method: Any, request: Any) -> Any: ...


ANNS: Cluster = Anns()


def asked(address: str = HERE, **headers: str) -> RequestHead:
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
def signin(clock: Clock) -> SignIn:
    return SignIn(Place(origins=lambda: (HERE,), ask="ask for one"), clock)


def code_of(signin: SignIn) -> str:
    return signin.invite(ANNS, STAY).partition("#")[2]


def cookie_of(signin: SignIn, address: str = HERE) -> str:
    return signin.enter(asked(address), code_of(signin))["Set-Cookie"].partition(";")[0]


def test_sign_in_code_works_only_once(signin: SignIn) -> None:
    link = signin.invite(ANNS, STAY)
    assert link.startswith(f"{HERE}/#")
    code = link.partition("#")[2]
    cookie = signin.enter(asked(), code)["Set-Cookie"]
    assert f"Path=/{signin.home}/; HttpOnly; SameSite=Strict; Max-Age=3600" in cookie
    assert signin.admit(asked(cookie=f"other=1; {cookie.partition(';')[0]}"), signin.home).cluster is ANNS
    with pytest.raises(HttpError, match="ask for one"):
        signin.enter(asked(), code)


def test_sign_in_rejects_a_wrong_or_expired_code(signin: SignIn, clock: Clock) -> None:
    code = code_of(signin)
    for wrong in ("", "guessed", "é", code[:-1]):
        with pytest.raises(HttpError, match="already used"):
            signin.enter(asked(), wrong)
    clock.now = CODE_SECONDS + 1
    with pytest.raises(HttpError, match="has expired"):
        signin.enter(asked(), code)


def test_dashboard_session_expires_after_its_lifetime(signin: SignIn, clock: Clock) -> None:
    cookie = cookie_of(signin)
    clock.now = STAY - 1
    signin.admit(asked(cookie=cookie), signin.home)
    clock.now = STAY + 1
    with pytest.raises(HttpError, match="not signed in"):
        signin.admit(asked(cookie=cookie), signin.home)


def test_dashboard_rejects_a_missing_cookie_or_a_wrong_base_path(signin: SignIn) -> None:
    cookie = cookie_of(signin)
    for head, home in (
        (asked(), signin.home),
        (asked(cookie="stackd=guessed"), signin.home),
        (asked(cookie="stackd="), signin.home),
        (asked(cookie=cookie), "guessed"),
    ):
        with pytest.raises(HttpError, match="not signed in"):
            signin.admit(head, home)


def test_dashboard_rejects_an_unexpected_host_header(signin: SignIn) -> None:
    cookie = cookie_of(signin)
    for host in ("localhost:8400", "evil.example:8400", "127.0.0.1"):
        with pytest.raises(HttpError, match="invalid Host header"):
            signin.admit(asked(f"http://{host}", cookie=cookie), signin.home)


def test_dashboard_action_requires_the_csrf_token_and_the_same_origin(signin: SignIn) -> None:
    cookie = cookie_of(signin)
    csrf = signin.admit(asked(cookie=cookie), signin.home).csrf
    signin.admit_change(asked(cookie=cookie, x_stackd_csrf=csrf), signin.home)
    for headers, message in (
        ({"cookie": cookie}, "invalid CSRF token"),
        ({"cookie": cookie, "x_stackd_csrf": "guessed"}, "invalid CSRF token"),
        ({"cookie": cookie, "x_stackd_csrf": csrf, "origin": "http://evil.example"}, "cross-origin request"),
    ):
        with pytest.raises(HttpError, match=message):
            signin.admit_change(asked(**headers), signin.home)


def test_csrf_token_of_one_session_is_rejected_in_another(signin: SignIn) -> None:
    anns, bens = cookie_of(signin), cookie_of(signin)
    csrf = signin.admit(asked(cookie=anns), signin.home).csrf
    with pytest.raises(HttpError, match="invalid CSRF token"):
        signin.admit_change(asked(cookie=bens, x_stackd_csrf=csrf), signin.home)


def test_session_cookie_over_https_is_secure_and_host_only(clock: Clock) -> None:
    signin = SignIn(Place(origins=lambda: (THERE, "https://10.0.0.1:2380"), ask="ask", home="page"), clock)
    assert signin.invite(ANNS, STAY).startswith(f"{THERE}/#")
    cookie = signin.enter(asked(THERE), code_of(signin))["Set-Cookie"]
    assert cookie.startswith("__Host-stackd=")
    assert "Path=/; HttpOnly; SameSite=Strict; Max-Age=3600; Secure" in cookie
    signin.admit(asked("https://10.0.0.1:2380", cookie=cookie.partition(";")[0]), "page")
