"""Who may see the page, and change something from it."""

from __future__ import annotations

from typing import Any

import pytest

from stackd.http.messages import Head, HttpError
from stackd.web.cluster_client import Cluster
from stackd.web.sessions import CODE_SECONDS, Place, SignIn

HERE = "http://127.0.0.1:8400"
THERE = "https://stackd.example.com"
STAY = 3600.0


class Anns:
    """The cluster as Ann reaches it."""

    async def call(self, method: Any, request: Any) -> Any: ...
    def stream(self, method: Any, request: Any) -> Any: ...


ANNS: Cluster = Anns()


def asked(address: str = HERE, **headers: str) -> Head:
    """A request as the page's own browser makes it, unless it is said otherwise."""
    names = {"host": address.partition("://")[2], "origin": address}
    names |= {name.replace("_", "-"): value for name, value in headers.items()}
    return Head(method="GET", path="/", query="", headers=names, raw=b"")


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


def test_the_code_of_the_link_lets_one_browser_in(signin: SignIn) -> None:
    link = signin.invite(ANNS, STAY)
    assert link.startswith(f"{HERE}/#")
    code = link.partition("#")[2]
    cookie = signin.enter(asked(), code)["Set-Cookie"]
    assert f"Path=/{signin.home}/; HttpOnly; SameSite=Strict; Max-Age=3600" in cookie
    assert signin.admit(asked(cookie=f"other=1; {cookie.partition(';')[0]}"), signin.home).cluster is ANNS
    with pytest.raises(HttpError, match="ask for one"):
        signin.enter(asked(), code)


def test_an_old_link_and_a_wrong_code_let_nobody_in(signin: SignIn, clock: Clock) -> None:
    code = code_of(signin)
    for wrong in ("", "guessed", "é", code[:-1]):
        with pytest.raises(HttpError, match="used already"):
            signin.enter(asked(), wrong)
    clock.now = CODE_SECONDS + 1
    with pytest.raises(HttpError, match="too old"):
        signin.enter(asked(), code)


def test_a_browser_stays_as_long_as_it_was_invited_for(signin: SignIn, clock: Clock) -> None:
    cookie = cookie_of(signin)
    clock.now = STAY - 1
    signin.admit(asked(cookie=cookie), signin.home)
    clock.now = STAY + 1
    with pytest.raises(HttpError, match="needs a link"):
        signin.admit(asked(cookie=cookie), signin.home)


def test_without_the_cookie_or_under_another_path_nothing_is_shown(signin: SignIn) -> None:
    cookie = cookie_of(signin)
    for head, home in (
        (asked(), signin.home),
        (asked(cookie="stackd=guessed"), signin.home),
        (asked(cookie="stackd="), signin.home),
        (asked(cookie=cookie), "guessed"),
    ):
        with pytest.raises(HttpError, match="needs a link"):
            signin.admit(head, home)


def test_another_name_for_the_same_place_is_refused(signin: SignIn) -> None:
    cookie = cookie_of(signin)
    for host in ("localhost:8400", "evil.example:8400", "127.0.0.1"):
        with pytest.raises(HttpError, match="under no other name"):
            signin.admit(asked(f"http://{host}", cookie=cookie), signin.home)


def test_only_the_page_itself_may_change_something(signin: SignIn) -> None:
    cookie = cookie_of(signin)
    csrf = signin.admit(asked(cookie=cookie), signin.home).csrf
    signin.admit_change(asked(cookie=cookie, x_stackd_csrf=csrf), signin.home)
    for headers in (
        {"cookie": cookie},
        {"cookie": cookie, "x_stackd_csrf": "guessed"},
        {"cookie": cookie, "x_stackd_csrf": csrf, "origin": "http://evil.example"},
    ):
        with pytest.raises(HttpError, match="doesn't come from the page"):
            signin.admit_change(asked(**headers), signin.home)


def test_what_one_browser_was_given_is_no_use_to_another(signin: SignIn) -> None:
    anns, bens = cookie_of(signin), cookie_of(signin)
    csrf = signin.admit(asked(cookie=anns), signin.home).csrf
    with pytest.raises(HttpError, match="doesn't come from the page"):
        signin.admit_change(asked(cookie=bens, x_stackd_csrf=csrf), signin.home)


def test_over_tls_the_cookie_belongs_to_the_host_alone(clock: Clock) -> None:
    signin = SignIn(Place(origins=lambda: (THERE, "https://10.0.0.1:2380"), ask="ask", home="page"), clock)
    assert signin.invite(ANNS, STAY).startswith(f"{THERE}/#")
    cookie = signin.enter(asked(THERE), code_of(signin))["Set-Cookie"]
    assert cookie.startswith("__Host-stackd=")
    assert "Path=/; HttpOnly; SameSite=Strict; Max-Age=3600; Secure" in cookie
    signin.admit(asked("https://10.0.0.1:2380", cookie=cookie.partition(";")[0]), "page")
