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
from stackd.web.cluster_client import ClusterClient

CODE_SECONDS = 300.0
"""Validity period of the sign-in link from `stackd ui`."""

MAX_SESSIONS = 1000
"""Maximum number of sessions, and of unused sign-in links. The oldest are evicted first."""


def _secret() -> str:
    return secrets.token_urlsafe(24)


@dataclass(frozen=True, slots=True, kw_only=True)
class DashboardAddress:
    """The address of a dashboard. `origins` returns its valid browser origins; the first is used in links.

    `base_path` is the URL path prefix, or "" for a random one. `sign_in_hint` tells the user how to get a link.
    """

    origins: Callable[[], Collection[str]]
    sign_in_hint: str
    base_path: str = ""

    @property
    def primary_origin(self) -> str:
        return next(iter(self.origins()))


@dataclass(frozen=True, slots=True, kw_only=True)
class BrowserSession:
    """A user's session in the web dashboard, or a sign-in link that hasn't been used yet. `cluster` makes RPCs as that user.
    `seconds` is the session's lifetime, and `until` is the time at which the session or link expires.
    """

    cluster: ClusterClient
    seconds: float
    until: float
    csrf: str = field(default_factory=_secret)
    key: str = field(default_factory=_secret, repr=False)


class SessionStore:
    """The in-memory browser sessions and unused one-time sign-in links of a web dashboard server. `seconds` returns the current
    time.
    """

    def __init__(self, address: DashboardAddress, seconds: Callable[[], float]) -> None:
        self.base_path = address.base_path or _secret()
        self._address = address
        self._seconds = seconds
        self._invitations: dict[str, BrowserSession] = {}
        self._sessions: dict[str, BrowserSession] = {}

    def invite(self, cluster: ClusterClient, stay_seconds: float, code_seconds: float = CODE_SECONDS) -> str:
        """Create and return a one-time sign-in link for the web dashboard, valid for `code_seconds`. Opening it starts a
        browser session that lasts `stay_seconds` and makes its RPCs through the client `cluster`.
        """
        code = _secret()
        self._store(
            self._invitations, code, BrowserSession(cluster=cluster, seconds=stay_seconds, until=self._seconds() + code_seconds)
        )
        return f"{self._address.primary_origin}/#{code}"

    def check_host(self, head: RequestHead) -> None:
        """Raise HttpError if the request's Host header isn't one of the dashboard's addresses."""
        names = {origin.partition("://")[2] for origin in self._address.origins()}
        if head.headers.get("host") not in names:
            raise HttpError(403, f"invalid Host header: the dashboard is only available at {self._address.primary_origin}/")

    def sign_in(self, head: RequestHead, code: str) -> dict[str, str]:
        """Exchange a sign-in code for a session, and return the Set-Cookie header. Raises HttpError."""
        self.check_host(head)
        self._check_origin(head)
        found = _find_key(self._invitations, code)
        invited = self._invitations.pop(found) if found else None
        if invited is None or self._seconds() > invited.until:
            raise HttpError(403, f"this link has expired or was already used: {self._address.sign_in_hint}")
        session = BrowserSession(cluster=invited.cluster, seconds=invited.seconds, until=self._seconds() + invited.seconds)
        self._store(self._sessions, session.key, session)
        return self._set_cookie(session.key, session.seconds)

    def _set_cookie(self, key: str, seconds: float) -> dict[str, str]:
        rules = f"Path={self._path}; HttpOnly; SameSite=Strict; Max-Age={seconds:.0f}"
        return {"Set-Cookie": f"{self._cookie}={key}; {rules}{'; Secure' if self._is_secure else ''}"}

    def authenticate(self, head: RequestHead, base_path: str) -> BrowserSession:
        """Return the session of a request. Raises HttpError if it has no valid session."""
        self.check_host(head)
        cookies = (one.strip().partition("=") for one in head.headers.get("cookie", "").split(";"))
        given = next((value for name, _, value in cookies if name == self._cookie), "")
        key = _find_key(self._sessions, given)
        if not _constant_time_equal(base_path, self.base_path) or not key or self.has_expired(self._sessions[key]):
            raise HttpError(403, f"not signed in: {self._address.sign_in_hint}")
        return self._sessions[key]

    def has_expired(self, session: BrowserSession) -> bool:
        """Return True if a session has timed out, was signed out, or was evicted."""
        return self._seconds() > session.until or session.key not in self._sessions

    def sign_out(self, session: BrowserSession) -> dict[str, str]:
        """End a session, and return the header that deletes its cookie."""
        self._sessions.pop(session.key, None)
        return self._set_cookie("", 0)

    def authenticate_change(self, head: RequestHead, base_path: str) -> BrowserSession:
        """Return the session of a state-changing request, after also checking its Origin and CSRF token. Raises HttpError."""
        session = self.authenticate(head, base_path)
        self._check_origin(head)
        if not _constant_time_equal(head.headers.get("x-stackd-csrf", ""), session.csrf):
            raise HttpError(403, "invalid CSRF token")
        return session

    @property
    def _is_secure(self) -> bool:
        return self._address.primary_origin.startswith("https://")

    @property
    def _cookie(self) -> str:
        """Return the session cookie's name. Over HTTPS it has the `__Host-` prefix, so that no other server can set it."""
        return "__Host-stackd" if self._is_secure else "stackd"

    @property
    def _path(self) -> str:
        return "/" if self._is_secure else f"/{self.base_path}/"

    def _check_origin(self, head: RequestHead) -> None:
        if head.headers.get("origin") not in self._address.origins():
            raise HttpError(403, "cross-origin request rejected")

    def _store(self, sessions: dict[str, BrowserSession], key: str, session: BrowserSession) -> None:
        for old in [old for old, other in sessions.items() if other.until < self._seconds()]:
            del sessions[old]
        if len(sessions) >= MAX_SESSIONS:
            del sessions[next(iter(sessions))]
        sessions[key] = session


def _find_key(sessions: dict[str, BrowserSession], given: str) -> str:
    """Return the key that equals `given`, comparing in constant time, or "" if there is none."""
    return next((key for key in sessions if _constant_time_equal(given, key)), "")


def _constant_time_equal(given: str, right: str) -> bool:
    return hmac.compare_digest(given.encode(), right.encode())
