"""Who may see the page: whoever has a link, once, and from then on the browser that used it.

The code in a link works once, and is traded for a cookie. Other pages can make a browser send requests here, but can't set the
header that changes need, and a name that leads here isn't the address that has to be asked for.

On a person's own machine others can reach a loopback port, and read command lines. Cookies don't know ports there: a path that
nobody can guess keeps other servers of that machine from getting this one.
"""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Callable, Collection
from dataclasses import dataclass, field

from stackd.http.messages import Head, HttpError
from stackd.web.cluster_client import Cluster

CODE_SECONDS = 300.0
"""How long the link of `stackd ui` works."""

GUESTS_MAX = 1000
"""Links and browsers that are known at once; the oldest make room."""


def _secret() -> str:
    return secrets.token_urlsafe(24)


@dataclass(frozen=True, slots=True, kw_only=True)
class Place:
    """Where people find the page. `origins` are its addresses as browsers name them, the first for links. `home` is the path
    below which it lies, "" for one that nobody can guess; `ask` says how to get in."""

    origins: Callable[[], Collection[str]]
    ask: str
    home: str = ""

    @property
    def first(self) -> str:
        return next(iter(self.origins()))


@dataclass(frozen=True, slots=True, kw_only=True)
class Guest:
    """A browser that was let in, or a link that lets one in. `seconds` is how long it may stay."""

    cluster: Cluster
    seconds: float
    until: float
    csrf: str = field(default_factory=_secret)


class SignIn:
    """The guests of one listener, kept in memory only. `seconds` is a clock."""

    def __init__(self, place: Place, seconds: Callable[[], float]) -> None:
        self.home = place.home or _secret()
        self._place = place
        self._seconds = seconds
        self._invited: dict[str, Guest] = {}
        self._guests: dict[str, Guest] = {}

    def invite(self, cluster: Cluster, stay_seconds: float, code_seconds: float = CODE_SECONDS) -> str:
        """A link that lets one browser in, which then sees `cluster`."""
        code = _secret()
        self._keep(self._invited, code, Guest(cluster=cluster, seconds=stay_seconds, until=self._seconds() + code_seconds))
        return f"{self._place.first}/#{code}"

    def check_host(self, head: Head) -> None:
        """Raises HttpError for a request that was made for another name than ours."""
        names = {origin.partition("://")[2] for origin in self._place.origins()}
        if head.headers.get("host") not in names:
            raise HttpError(403, f"this page is at {self._place.first}/ and under no other name")

    def enter(self, head: Head, code: str) -> dict[str, str]:
        """The headers that let a browser in, for the code of a link. Raises HttpError."""
        self.check_host(head)
        self._check_origin(head)
        found = _entry(self._invited, code)
        invited = self._invited.pop(found) if found else None
        if invited is None or self._seconds() > invited.until:
            raise HttpError(403, f"this link was used already, or is too old: {self._place.ask}")
        key = _secret()
        self._keep(
            self._guests,
            key,
            Guest(cluster=invited.cluster, seconds=invited.seconds, until=self._seconds() + invited.seconds),
        )
        rules = f"Path={self._path}; HttpOnly; SameSite=Strict; Max-Age={invited.seconds:.0f}"
        return {"Set-Cookie": f"{self._cookie}={key}; {rules}{'; Secure' if self._is_secure else ''}"}

    def admit(self, head: Head, home: str) -> Guest:
        """Who asks. Raises HttpError unless it is a browser that was let in."""
        self.check_host(head)
        cookies = (one.strip().partition("=") for one in head.headers.get("cookie", "").split(";"))
        given = next((value for name, _, value in cookies if name == self._cookie), "")
        key = _entry(self._guests, given)
        if not _is(home, self.home) or not key or self._seconds() > self._guests[key].until:
            raise HttpError(403, f"this page needs a link: {self._place.ask}")
        return self._guests[key]

    def admit_change(self, head: Head, home: str) -> Guest:
        """The same for a request that changes something: it has to come from the page itself."""
        guest = self.admit(head, home)
        self._check_origin(head)
        if not _is(head.headers.get("x-stackd-csrf", ""), guest.csrf):
            raise HttpError(403, "this request doesn't come from the page")
        return guest

    @property
    def _is_secure(self) -> bool:
        return self._place.first.startswith("https://")

    @property
    def _cookie(self) -> str:
        """Browsers take the second name only over TLS and for the whole host, so no other server can set it."""
        return "__Host-stackd" if self._is_secure else "stackd"

    @property
    def _path(self) -> str:
        return "/" if self._is_secure else f"/{self.home}/"

    def _check_origin(self, head: Head) -> None:
        if head.headers.get("origin") not in self._place.origins():
            raise HttpError(403, "this request doesn't come from the page")

    def _keep(self, guests: dict[str, Guest], key: str, guest: Guest) -> None:
        for old in [old for old, other in guests.items() if other.until < self._seconds()]:
            del guests[old]
        if len(guests) >= GUESTS_MAX:
            del guests[next(iter(guests))]
        guests[key] = guest


def _entry(guests: dict[str, Guest], given: str) -> str:
    """The key that was given, "" if there is none like it."""
    return next((key for key in guests if _is(given, key)), "")


def _is(given: str, right: str) -> bool:
    return hmac.compare_digest(given.encode(), right.encode())
