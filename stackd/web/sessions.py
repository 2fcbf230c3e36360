"""Dashboard authentication: a one-time code in a link is exchanged for a session cookie.

Other sites can make a browser send requests here, but can't set the CSRF header that changes require. The Host header is
checked to prevent DNS rebinding.

On a shared host, other users can reach a loopback port and read command lines. Cookies aren't scoped by port, so the dashboard
is served under a random path, which keeps other local servers from receiving its cookie.
"""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Callable, Collection
from dataclasses import dataclass, field

from stackd.http.messages import HttpError, RequestHead
from stackd.web.cluster_client import Cluster

CODE_SECONDS = 300.0
"""Validity period of the sign-in link from `stackd ui`."""

GUESTS_MAX = 1000
"""Maximum number of sessions, and of unused sign-in links. The oldest are evicted first."""


def _secret() -> str:
    return secrets.token_urlsafe(24)


@dataclass(frozen=True, slots=True, kw_only=True)
class Place:
    """The address of a dashboard. `origins` returns its valid browser origins; the first is used in links.

    `base_path` is the URL path prefix, or "" for a random one. `sign_in_hint` tells the user how to get a link.
    """

    origins: Callable[[], Collection[str]]
    ask: str
    home: str = ""

    @property
    def first(self) -> str:
        return next(iter(self.origins()))


@dataclass(frozen=True, slots=True, kw_only=True)
class Guest:
    """A browser session, or an unused sign-in link. `seconds` is the session's lifetime."""

    cluster: Cluster
    seconds: float
    until: float
    csrf: str = field(default_factory=_secret)


class SignIn:
    """The in-memory sessions and sign-in links of one dashboard listener. `seconds` is the clock function."""

    def __init__(self, place: Place, seconds: Callable[[], float]) -> None:
        self.home = place.home or _secret()
        self._place = place
        self._seconds = seconds
        self._invited: dict[str, Guest] = {}
        self._guests: dict[str, Guest] = {}

    def invite(self, cluster: Cluster, stay_seconds: float, code_seconds: float = CODE_SECONDS) -> str:
        """Return a one-time sign-in link for a session that uses `cluster`."""
        code = _secret()
        self._keep(self._invited, code, Guest(cluster=cluster, seconds=stay_seconds, until=self._seconds() + code_seconds))
        return f"{self._place.first}/#{code}"

    def check_host(self, head: RequestHead) -> None:
        """Raise HttpError if the request's Host header isn't one of the dashboard's addresses."""
        names = {origin.partition("://")[2] for origin in self._place.origins()}
        if head.headers.get("host") not in names:
            raise HttpError(403, f"invalid Host header: the dashboard is only available at {self._place.first}/")

    def enter(self, head: RequestHead, code: str) -> dict[str, str]:
        """Exchange a sign-in code for a session, and return the Set-Cookie header. Raises HttpError."""
        self.check_host(head)
        self._check_origin(head)
        found = _entry(self._invited, code)
        invited = self._invited.pop(found) if found else None
        if invited is None or self._seconds() > invited.until:
            raise HttpError(403, f"this link has expired or was already used: {self._place.ask}")
        key = _secret()
        self._keep(
            self._guests,
            key,
            Guest(cluster=invited.cluster, seconds=invited.seconds, until=self._seconds() + invited.seconds),
        )
        rules = f"Path={self._path}; HttpOnly; SameSite=Strict; Max-Age={invited.seconds:.0f}"
        return {"Set-Cookie": f"{self._cookie}={key}; {rules}{'; Secure' if self._is_secure else ''}"}

    def admit(self, head: RequestHead, home: str) -> Guest:
        """Return the session of a request. Raises HttpError if it has no valid session."""
        self.check_host(head)
        cookies = (one.strip().partition("=") for one in head.headers.get("cookie", "").split(";"))
        given = next((value for name, _, value in cookies if name == self._cookie), "")
        key = _entry(self._guests, given)
        if not _is(home, self.home) or not key or self._seconds() > self._guests[key].until:
            raise HttpError(403, f"not signed in: {self._place.ask}")
        return self._guests[key]

    def admit_change(self, head: RequestHead, home: str) -> Guest:
        """Return the session of a state-changing request, after also checking its Origin and CSRF token. Raises HttpError."""
        guest = self.admit(head, home)
        self._check_origin(head)
        if not _is(head.headers.get("x-stackd-csrf", ""), guest.csrf):
            raise HttpError(403, "invalid CSRF token")
        return guest

    @property
    def _is_secure(self) -> bool:
        return self._place.first.startswith("https://")

    @property
    def _cookie(self) -> str:
        """Return the session cookie's name. Over HTTPS it has the `__Host-` prefix, so that no other server can set it."""
        return "__Host-stackd" if self._is_secure else "stackd"

    @property
    def _path(self) -> str:
        return "/" if self._is_secure else f"/{self.home}/"

    def _check_origin(self, head: RequestHead) -> None:
        if head.headers.get("origin") not in self._place.origins():
            raise HttpError(403, "cross-origin request rejected")

    def _keep(self, guests: dict[str, Guest], key: str, guest: Guest) -> None:
        for old in [old for old, other in guests.items() if other.until < self._seconds()]:
            del guests[old]
        if len(guests) >= GUESTS_MAX:
            del guests[next(iter(guests))]
        guests[key] = guest


def _entry(guests: dict[str, Guest], given: str) -> str:
    """Return the key that equals `given`, comparing in constant time, or "" if there is none."""
    return next((key for key in guests if _is(given, key)), "")


def _is(given: str, right: str) -> bool:
    return hmac.compare_digest(given.encode(), right.encode())
