"""Outbound HTTP with an explicit policy for proxies, trusted CAs and redirects."""

from __future__ import annotations

import enum
import ssl
import urllib.parse
import urllib.request
from typing import Any

_CREDENTIAL_HEADERS = ("Authorization", "Cookie")
"""Request headers that are dropped on a redirect to another origin."""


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
    if ca_pem:
        context.load_verify_locations(cadata=ca_pem)
    return context


class _RedirectHandler(urllib.request.HTTPRedirectHandler):
    def __init__(self, policy: Redirects) -> None:
        self._policy = policy

    def redirect_request(
        self, req: urllib.request.Request, fp: Any, code: int, msg: str, headers: Any, newurl: str
    ) -> urllib.request.Request | None:
        if self._policy is Redirects.NEVER:
            return None
        source, target = urllib.parse.urlsplit(req.full_url), urllib.parse.urlsplit(newurl)
        if self._policy is Redirects.NO_DOWNGRADE and source.scheme == "https" and target.scheme != "https":
            return None
        request = super().redirect_request(req, fp, code, msg, headers, newurl)
        if request is not None and (source.scheme, source.netloc) != (target.scheme, target.netloc):
            for name in _CREDENTIAL_HEADERS:
                request.remove_header(name)
        return request
