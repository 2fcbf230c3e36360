"""Blocking HTTP POST of a small JSON body; call it from a thread.

The URL and the request may contain secrets, so errors include neither. Redirects are not followed, because the server could
send the token to any host.
"""

from __future__ import annotations

import http.client
import json
import urllib.error
import urllib.request
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlsplit

from stackd.base.errors import Retry, StackdError
from stackd.util.http import Redirects, opener, tls_context

TIMEOUT_SECONDS = 10.0

MAX_RESPONSE_BYTES = 2000
"""Maximum number of bytes read from a response body."""

_LOOPBACK = ("localhost", "127.0.0.1", "::1")


@dataclass(frozen=True, slots=True)
class PostRequest:
    """An HTTP POST request with a JSON body."""

    url: str = field(repr=False)
    body: Mapping[str, Any]
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)


def send(post: PostRequest, ca_pem: str = "") -> None:
    """Send an HTTP POST request with a JSON body, trusting the CA certificate `ca_pem` in addition to the system's. Raises
    StackdError with news.refused or news.unreachable.
    """
    host = urlsplit(post.url).hostname or ""
    client = opener(tls=tls_context(ca_pem), use_proxy=host not in _LOOPBACK, redirects=Redirects.NEVER)
    headers = {"Content-Type": "application/json", "User-Agent": "stackd", **post.headers}
    try:
        request = urllib.request.Request(post.url, json.dumps(post.body).encode(), headers, method="POST")
        with client.open(request, timeout=TIMEOUT_SECONDS) as response:
            response.read(MAX_RESPONSE_BYTES)
    except urllib.error.HTTPError as http_error:
        with http_error:
            retry = (
                Retry.LATER if http_error.code >= http.client.INTERNAL_SERVER_ERROR or http_error.code == 429 else Retry.NEVER
            )
            message = f"{host} returned HTTP {http_error.code}{_reason(http_error)}"
        raise StackdError("news.refused", message, retry=retry) from None  # the original exception contains the URL
    except (OSError, http.client.HTTPException, ValueError) as error:
        why = getattr(error, "reason", None) or error
        text = why.strerror if isinstance(why, OSError) and why.strerror else type(why).__name__
        raise StackdError("news.unreachable", f"{host or 'the host'} can't be reached: {text}", retry=Retry.LATER) from None


def _reason(http_error: urllib.error.HTTPError) -> str:
    """Return ": " and the `message` or `error` field of a JSON error response, or "" if it has neither."""
    try:
        document = json.loads(http_error.read(MAX_RESPONSE_BYTES))
    except (OSError, ValueError, http.client.HTTPException):
        return ""
    found = (document.get("message") or document.get("error")) if isinstance(document, dict) else None
    return f": {' '.join(str(found).split())[:200]}" if found else ""
