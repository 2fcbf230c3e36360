"""Blocking HTTP requests with a small JSON body; call it from a thread.

The URL and the request may contain secrets, so errors include neither. Redirects are followed only within the same origin,
because the server could otherwise send the token to any host.
"""

from __future__ import annotations

import http.client
import json
import time
import urllib.error
import urllib.request
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial
from http import HTTPStatus
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from stackd.base.errors import Retry, StackdError
from stackd.base.numbers import whole_number
from stackd.util.http import follow_redirects, opener, retry_after_seconds, tls_context

TIMEOUT_SECONDS = 10.0

MAX_RESPONSE_BYTES = 2000
"""Maximum number of bytes read from a response body."""

RATE_LIMIT_SECONDS = (60, 3600)
"""Minimum and maximum time to wait after a rate limit."""

_TRANSIENT = (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.CONFLICT, HTTPStatus.TOO_MANY_REQUESTS)
"""Client errors that are retried. GitLab returns 409 during another update of the same commit status."""

_LOOPBACK = ("localhost", "127.0.0.1", "::1")


@dataclass(frozen=True, slots=True)
class PostRequest:
    """An HTTP request with a JSON body. A GET has none."""

    url: str = field(repr=False)
    body: Mapping[str, Any]
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    method: str = "POST"


class Reply(NamedTuple):
    """A successful HTTP response. Header names are in lower case."""

    body: bytes
    headers: Mapping[str, str]


class Rejection(StackdError):
    """Raised when a server answers with the HTTP error `status`."""

    status = 0


class RateLimited(Rejection):
    """Raised when a server asks for no more requests for `seconds`."""

    seconds: float = RATE_LIMIT_SECONDS[0]


class Missing(Rejection):
    """Raised when a server answers that it has no such object."""


class NotModified(Rejection):
    """Raised when a server answers that an object still has the ETag in the request's `If-None-Match`."""


def send(post: PostRequest, ca_pem: str = "") -> None:
    """Send an HTTP POST request with a JSON body, trusting the CA certificate `ca_pem` in addition to the system's. Raises
    StackdError with news.refused or news.unreachable.
    """
    exchange(post, ca_pem)


def exchange(post: PostRequest, ca_pem: str = "", limit_bytes: int = MAX_RESPONSE_BYTES) -> Reply:
    """Send an HTTP request with the same TLS settings and errors as `send`, and return the response with the first
    `limit_bytes` of its body.
    """
    host = urlsplit(post.url).hostname or ""
    client = opener(tls=tls_context(ca_pem), use_proxy=host not in _LOOPBACK)
    data = None if post.method == "GET" else json.dumps(post.body).encode()
    headers = {"Content-Type": "application/json", "User-Agent": "stackd", **post.headers}
    try:
        request = urllib.request.Request(post.url, data, headers, method=post.method)
        with follow_redirects(partial(client.open, timeout=TIMEOUT_SECONDS), request, is_private=True) as response:
            return Reply(response.read(limit_bytes), {name.lower(): value for name, value in response.headers.items()})
    except urllib.error.HTTPError as http_error:
        with http_error:
            rejection = _rejection(http_error, f"{host} returned HTTP {http_error.code}{_reason(http_error)}")
        rejection.status = http_error.code
        raise rejection from None  # the original exception contains the URL
    except (OSError, http.client.HTTPException, ValueError) as error:
        why = getattr(error, "reason", None) or error
        text = why.strerror if isinstance(why, OSError) and why.strerror else type(why).__name__
        raise StackdError("news.unreachable", f"{host or 'the host'} can't be reached: {text}", retry=Retry.LATER) from None


def _rejection(http_error: urllib.error.HTTPError, message: str) -> Rejection:
    if http_error.code == HTTPStatus.NOT_MODIFIED:  # it may say that no requests remain, but needs none
        return NotModified("news.refused", message)
    if _is_rate_limit(http_error, message):
        limited = RateLimited("news.refused", message, retry=Retry.LATER)
        limited.seconds = _rate_limit_seconds(http_error)
        return limited
    if http_error.code == HTTPStatus.NOT_FOUND:
        return Missing("news.refused", message)
    return Rejection("news.refused", message, retry=Retry.LATER if _is_transient(http_error) else Retry.NEVER)


def _is_transient(http_error: urllib.error.HTTPError) -> bool:
    """Return True if a failed HTTP request may succeed when it is retried."""
    return http_error.code >= HTTPStatus.INTERNAL_SERVER_ERROR or http_error.code in _TRANSIENT


def _is_rate_limit(http_error: urllib.error.HTTPError, message: str) -> bool:
    """Return True if the response reports a rate limit. GitHub does that with 403 and one of two headers, or only a message."""
    has_header = "Retry-After" in http_error.headers or http_error.headers.get("X-RateLimit-Remaining") == "0"
    return has_header or http_error.code == HTTPStatus.TOO_MANY_REQUESTS or "secondary rate limit" in message


def _rate_limit_seconds(http_error: urllib.error.HTTPError) -> float:
    headers = http_error.headers
    prefix = "X-RateLimit" if "X-RateLimit-Reset" in headers else "RateLimit"  # GitHub's and GitLab's, both in Unix time
    delay = retry_after_seconds(headers.get("Retry-After", ""))
    reset = whole_number(headers.get(f"{prefix}-Reset", ""))
    if headers.get(f"{prefix}-Remaining", "0") != "0":
        reset = None  # both send the end of the general window, even if another limit was exceeded
    shortest, longest = RATE_LIMIT_SECONDS
    return min(longest, max(shortest, delay or (reset or 0) - int(time.time())))


def _reason(http_error: urllib.error.HTTPError) -> str:
    """Return ": " and the `message` or `error` field of a JSON error response, or "" if it has neither."""
    try:
        document = json.loads(http_error.read(MAX_RESPONSE_BYTES))
    except OSError, ValueError, http.client.HTTPException:
        return ""
    found = (document.get("message") or document.get("error")) if isinstance(document, dict) else None
    return f": {' '.join(str(found).split())[:200]}" if found else ""
