"""Outbound HTTP with an explicit policy for proxies, trusted CAs and redirects."""

from __future__ import annotations

import email.utils
import enum
import ssl
import time
import urllib.parse
import urllib.request
from typing import Any

_CREDENTIAL_HEADERS = ("Authorization", "Cookie")
"""Request headers that are dropped on a redirect to another origin."""

_MAX_RETRY_AFTER_SECONDS = 7 * 86_400


class Redirects(enum.Enum):
    """Redirect policy of an HTTP client. A redirect that is not followed raises `urllib.error.HTTPError`."""

    NEVER = enum.auto()
    NO_DOWNGRADE = enum.auto()
    """Follow redirects, except from HTTPS to an unencrypted URL."""
    ALWAYS = enum.auto()


def opener(*, tls: ssl.SSLContext, use_proxy: bool, redirects: Redirects) -> urllib.request.OpenerDirector:
    """Return a blocking HTTP client.

    With `use_proxy`, the client honours `http_proxy`, `https_proxy` and `no_proxy`; otherwise it connects directly. The
    `Authorization` and `Cookie` headers never follow a redirect to another scheme, host or port. For credentials in any other
    header, use `Redirects.NEVER`.
    """
    proxies = urllib.request.ProxyHandler(None if use_proxy else {})
    return urllib.request.build_opener(proxies, urllib.request.HTTPSHandler(context=tls), _RedirectHandler(redirects))


def tls_context(ca_pem: str = "") -> ssl.SSLContext:
    """Return a client TLS context that trusts the system CAs and those in `ca_pem`. Raises ssl.SSLError for invalid PEM."""
    context = ssl.create_default_context()
    set_certificate_checks(context)
    if ca_pem:
        context.load_verify_locations(cadata=ca_pem)
    return context


def set_certificate_checks(context: ssl.SSLContext) -> None:
    """Make a TLS context verify certificates as curl and Docker do, on every Python version.

    Python 3.13 by default rejects many private CAs, such as those made by `openssl req -x509`, and earlier versions can't trust
    an intermediate CA alone.
    """
    context.verify_flags = (context.verify_flags & ~ssl.VERIFY_X509_STRICT) | ssl.VERIFY_X509_PARTIAL_CHAIN


def origin_of(url: str) -> tuple[str, str]:
    """Return the scheme and the host and port of a URL. Credentials for one origin must not be sent to another."""
    parts = urllib.parse.urlsplit(url)
    return parts.scheme, parts.netloc.lower().removesuffix(":443" if parts.scheme == "https" else ":80")


def retry_after_seconds(header: str) -> int:
    """Parse a `Retry-After` header, which holds seconds or a date. Return 0 if it is empty or invalid, and at most a week."""
    try:
        seconds = int(header) if header.isdecimal() else email.utils.parsedate_to_datetime(header).timestamp() - time.time()
    except (ValueError, OverflowError):
        return 0
    return round(min(max(seconds, 0), _MAX_RETRY_AFTER_SECONDS))


class _RedirectHandler(urllib.request.HTTPRedirectHandler):
    def __init__(self, policy: Redirects) -> None:
        self._policy = policy

    def redirect_request(
        self, req: urllib.request.Request, fp: Any, code: int, msg: str, headers: Any, newurl: str
    ) -> urllib.request.Request | None:
        if self._policy is Redirects.NEVER:
            return None
        source, target = origin_of(req.full_url), origin_of(newurl)
        if self._policy is Redirects.NO_DOWNGRADE and source[0] == "https" and target[0] != "https":
            return None
        request = super().redirect_request(req, fp, code, msg, headers, newurl)
        if request is not None and source != target:
            for name in _CREDENTIAL_HEADERS:
                request.remove_header(name)
        return request
