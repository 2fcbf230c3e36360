"""The signing keys of OIDC issuers, found through OpenID Connect Discovery and cached for a short time."""

from __future__ import annotations

import asyncio
import http.client
import math
import ssl
import urllib.request
from collections import defaultdict
from dataclasses import dataclass, field
from functools import cache
from typing import Any

import msgspec

from stackd.base.errors import StackdError
from stackd.engine.state.values.user_limits import is_secure_url
from stackd.util.http import opener, tls_context
from stackd.util.threads import run_detached

MAX_AGE_SECONDS = 60.0
"""Time for which fetched keys are used. A key that the issuer has withdrawn is accepted for at most this long."""

FETCH_INTERVAL_SECONDS = 1.0
"""Minimum time between two fetches from one issuer. Anybody can cause a fetch, by sending a token with an unknown key."""

FETCH_SECONDS = 7.0
"""Timeout for fetching an issuer's keys. The error must reach the client before its connection times out."""

MAX_DOCUMENT_BYTES = 1024 * 1024

Keys = tuple[dict[str, Any], ...]


class _Discovery(msgspec.Struct):
    issuer: str
    jwks_uri: str


class _KeySet(msgspec.Struct):
    keys: Keys


@dataclass(slots=True)
class _LastFetch:
    tried_at: float = -math.inf
    started_at: float = -math.inf
    """The start of the last fetch that was not cancelled, which gave `result`."""
    result: Keys | StackdError = ()
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


class IssuerKeys:
    """A cache of the JSON Web Keys of OIDC issuers. Concurrent requests share one fetch."""

    def __init__(self) -> None:
        self._fetches: defaultdict[str, _LastFetch] = defaultdict(_LastFetch)

    def cached(self, issuer: str) -> Keys:
        """Return an OIDC issuer's signing keys if they were fetched recently, and otherwise no keys."""
        last = self._fetches[issuer]
        is_recent = asyncio.get_running_loop().time() < last.started_at + MAX_AGE_SECONDS
        return last.result if is_recent and isinstance(last.result, tuple) else ()

    async def fetch(self, issuer: str) -> Keys:
        """Fetch the current signing keys of an OIDC issuer. Raises StackdError("login.issuer.unreachable")."""
        time, last = asyncio.get_running_loop().time, self._fetches[issuer]
        asked_at = time()
        async with last.lock:
            if last.started_at < asked_at:
                await asyncio.sleep(max(0.0, last.tried_at + FETCH_INTERVAL_SECONDS - time()))
                last.tried_at = time()
                last.result = await _try_fetch(issuer)
                last.started_at = last.tried_at
            if isinstance(last.result, StackdError):
                raise last.result
            return last.result


async def _try_fetch(issuer: str) -> Keys | StackdError:
    try:
        async with asyncio.timeout(FETCH_SECONDS):
            return await asyncio.wrap_future(run_detached(lambda: _fetch_keys(issuer), "issuer keys"))
    except (OSError, ValueError, http.client.HTTPException, msgspec.DecodeError, RecursionError) as error:
        message = f"cannot fetch the signing keys of {issuer}: {str(error) or 'timed out'}"
        hint = "check that the managers can reach the issuer, and that they trust its certificate"
        return StackdError("login.issuer.unreachable", message, hint=hint)


@cache
def _trusted_cas() -> ssl.SSLContext:
    """Return the TLS context that is shared by the requests to all OIDC issuers. It is cached, because loading the system's CAs
    takes longer than a request.
    """
    return tls_context()


def _fetch_keys(issuer: str) -> Keys:
    is_remote = issuer.startswith("https:")
    client = opener(tls=_trusted_cas(), use_proxy=is_remote)
    found = _get_json(client, f"{issuer.rstrip('/')}/.well-known/openid-configuration", _Discovery)
    if found.issuer != issuer:
        raise ValueError(f"its OpenID configuration names a different issuer, {found.issuer[:200]!r}")
    if not is_secure_url(found.jwks_uri) or (is_remote and not found.jwks_uri.startswith("https:")):
        raise ValueError("the jwks_uri in its OpenID configuration is not an https URL")
    return _get_json(client, found.jwks_uri, _KeySet).keys


def _get_json[T](client: urllib.request.OpenerDirector, url: str, kind: type[T]) -> T:
    request = urllib.request.Request(url, headers={"Accept": "application/json", "User-Agent": "stackd"})
    with client.open(request, timeout=FETCH_SECONDS) as response:
        data = response.read(MAX_DOCUMENT_BYTES + 1)
    if len(data) > MAX_DOCUMENT_BYTES:
        raise ValueError(f"{url} is larger than {MAX_DOCUMENT_BYTES} bytes")
    return msgspec.json.decode(data, type=kind)
