"""Dashboard authentication: a one-time code in a link is exchanged for a session cookie.

Other sites can make a browser send requests here, but can't set the CSRF header that changes require. The Host header is
checked to prevent DNS rebinding. Browsers treat an application on a sibling host name as the same site, and add the cookie to
its requests, so those are refused by their Origin and Sec-Fetch-Site headers.

On a shared host, other users can reach a loopback port and read command lines. Cookies aren't scoped by port, so the dashboard
is served under a random path, which keeps other local servers from receiving its cookie.
"""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Callable, Collection
from dataclasses import dataclass, field, replace
from typing import Protocol

from stackd.base.errors import StackdError
from stackd.http.messages import HttpError, RequestHead
from stackd.web.cluster_client import ClusterClient

CODE_SECONDS = 300.0
"""Validity period of the sign-in link from `stackd ui`."""

MAX_SESSIONS = 1000
"""Maximum number of sessions, and of unused sign-in links, in memory. The oldest are evicted first."""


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


class SharedSessions(Protocol):
    """The sessions that all managers know. Each method raises StackdError if the cluster can't answer."""

    async def start(self, code: str, address: str) -> tuple[str, float] | None:
        """Use up a link, and return the session's cookie and lifetime in seconds, or None if the code is not valid."""
        ...

    def find(self, cookie: str) -> ClusterClient | None:
        """Return a client with the rights of a session, or None if the cookie is not valid."""
        ...

    async def end(self, cookie: str) -> None: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class BrowserSession:
    """A signed-in browser. `cluster` makes RPCs as its user, and `key` is its cookie."""

    cluster: ClusterClient
    key: str = field(repr=False)

    @property
    def csrf(self) -> str:
        """Derive the CSRF token from the cookie, so that all managers agree on it without storing it."""
        return hmac.new(self.key.encode(), b"csrf", "sha256").hexdigest()


@dataclass(frozen=True, slots=True, kw_only=True)
class _Grant:
    """A link or session in memory, which expires at `until`. `seconds` is the session's lifetime."""

    cluster: ClusterClient
    seconds: float
    until: float


class SessionStore:
    """Authenticates requests by the sessions in its memory, and by the `shared` ones. `seconds` returns the current time."""

    def __init__(self, address: DashboardAddress, seconds: Callable[[], float], shared: SharedSessions | None = None) -> None:
        self._shared = shared
        self.base_path = address.base_path or _secret()
        self.sign_in_hint = address.sign_in_hint
        self._address = address
        self._seconds = seconds
        self._invitations: dict[str, _Grant] = {}
        self._sessions: dict[str, _Grant] = {}

    def invite(self, cluster: ClusterClient, stay_seconds: float, code_seconds: float = CODE_SECONDS) -> str:
        """Create and return a one-time sign-in link for the web dashboard, valid for `code_seconds`. Opening it starts a
        browser session that lasts `stay_seconds` and makes its RPCs through the client `cluster`.
        """
        code = _secret()
        self._store(
            self._invitations, code, _Grant(cluster=cluster, seconds=stay_seconds, until=self._seconds() + code_seconds)
        )
        return f"{self._address.primary_origin}/#{code}"

    def check_host(self, head: RequestHead) -> None:
        """Raise HttpError if the request's Host header isn't one of the dashboard's addresses."""
        names = {origin.partition("://")[2] for origin in self._address.origins()}
        if head.headers.get("host") not in names:
            raise HttpError(403, f"invalid Host header: the dashboard is only available at {self._address.primary_origin}/")

    async def sign_in(self, head: RequestHead, code: str, address: str = "") -> dict[str, str]:
        """Exchange a sign-in code for a session, and return the Set-Cookie header. Raises HttpError."""
        self.check_host(head)
        self._check_origin(head)
        found = _find_key(self._invitations, code)
        invited = self._invitations.pop(found) if found else None
        if invited is not None and self._seconds() <= invited.until:
            self._store(self._sessions, key := _secret(), replace(invited, until=self._seconds() + invited.seconds))
            return self._set_cookie(key, invited.seconds)
        try:
            started = await self._shared.start(code, address) if self._shared is not None else None
        except StackdError as error:
            raise HttpError(503, f"cannot sign in now ({error.code}): try again, or run `stackd ui`") from None
        if started is None:
            raise HttpError(403, f"this link has expired or was already used: {self._address.sign_in_hint}")
        return self._set_cookie(*started)

    def _set_cookie(self, key: str, seconds: float) -> dict[str, str]:
        rules = f"Path={self._path}; HttpOnly; SameSite=Strict; Max-Age={seconds:.0f}"
        return {"Set-Cookie": f"{self._cookie}={key}; {rules}{'; Secure' if self._is_secure else ''}"}

    def authenticate(self, head: RequestHead, base_path: str) -> BrowserSession:
        """Return the session of a request. Raises HttpError if it has no valid session."""
        self.check_host(head)
        opens_page = head.headers.get("sec-fetch-dest") == "document" and head.path == f"/{base_path}/"
        if head.headers.get("sec-fetch-site") in ("same-site", "cross-site") and not opens_page:
            raise HttpError(403, "cross-origin request rejected")
        # Only spaces are stripped: with other white space in front, a sibling host could set a cookie of this name.
        cookies = (one.strip(" ").partition("=") for one in head.headers.get("cookie", "").split(";"))
        given = next((value for name, _, value in cookies if name == self._cookie), "")
        try:
            cluster = self._client_of(given)
        except StackdError as error:
            raise HttpError(503, f"cannot check the sign-in: {error.message}") from None
        if not _constant_time_equal(base_path, self.base_path) or cluster is None:
            raise HttpError(403, f"not signed in: {self._address.sign_in_hint}")
        return BrowserSession(cluster=cluster, key=given)

    def _client_of(self, cookie: str) -> ClusterClient | None:
        if key := _find_key(self._sessions, cookie):
            return self._sessions[key].cluster if self._seconds() <= self._sessions[key].until else None
        return self._shared.find(cookie) if self._shared is not None else None

    def has_expired(self, session: BrowserSession) -> bool:
        """Return True if a session has ended, or can no longer be checked."""
        try:
            return self._client_of(session.key) is None
        except StackdError:
            return True

    async def sign_out(self, session: BrowserSession) -> None:
        """Revoke a session. Raises StackdError if the cluster can't store that."""
        if self._sessions.pop(session.key, None) is None and self._shared is not None:
            await self._shared.end(session.key)

    def delete_cookie(self) -> dict[str, str]:
        """Return the header that makes a browser forget its session."""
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
        origin = head.headers.get("origin", "")
        if origin not in self._address.origins() or origin.partition("://")[2] != head.headers.get("host"):
            raise HttpError(403, "cross-origin request rejected")

    def _store(self, sessions: dict[str, _Grant], key: str, session: _Grant) -> None:
        for old in [old for old, other in sessions.items() if other.until < self._seconds()]:
            del sessions[old]
        if len(sessions) >= MAX_SESSIONS:
            del sessions[next(iter(sessions))]
        sessions[key] = session


def _find_key(sessions: dict[str, _Grant], given: str) -> str:
    """Return the key that equals `given`, comparing in constant time, or "" if there is none."""
    return next((key for key in sessions if _constant_time_equal(given, key)), "")


def _constant_time_equal(given: str, right: str) -> bool:
    return hmac.compare_digest(given.encode(), right.encode())
