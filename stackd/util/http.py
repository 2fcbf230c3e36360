"""Outbound HTTP, with one policy for proxies, trusted CAs, redirects and the credentials in them."""

from __future__ import annotations

import email.utils
import ssl
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable
from typing import Any

MAX_REQUESTS = 10
"""Most requests in one chain of redirects."""

_REDIRECTS = (301, 302, 303, 307, 308)
_MOVES = (301, 307, 308)
"""The redirects after which a request is still meant as it was sent. Others usually lead to a login page."""

_PUBLIC_HEADERS = ("Accept", "Range", "User-agent")
"""The only request headers that follow a redirect to another origin, as urllib spells them."""

_MAX_RETRY_AFTER_SECONDS = 7 * 86_400


def opener(*, tls: ssl.SSLContext, use_proxy: bool) -> urllib.request.OpenerDirector:
    """Return a blocking HTTP client, which raises `urllib.error.HTTPError` for a redirect.

    With `use_proxy`, the client honours `http_proxy`, `https_proxy` and `no_proxy`; otherwise it connects directly.
    """
    proxies = urllib.request.ProxyHandler(None if use_proxy else {})
    return urllib.request.build_opener(proxies, urllib.request.HTTPSHandler(context=tls), _NoRedirects())


def follow_redirects[Response](
    send: Callable[[urllib.request.Request], Response],
    request: urllib.request.Request,
    *,
    is_private: bool = False,
    allows_plain: bool = False,
) -> Response:
    """Send a request, and follow its redirects. One that isn't followed raises `urllib.error.HTTPError`.

    Credentials stay with their origin: another one gets only the public headers, and never a request that has a body or
    `is_private`. HTTPS leads to plain HTTP only with `allows_plain`.
    """
    for _ in range(MAX_REQUESTS - 1):
        url, headers = request.full_url, dict(request.headers)
        try:
            return send(request)
        except urllib.error.HTTPError as error:
            target = urllib.parse.urljoin(url, error.headers.get("Location", ""))
            is_same_origin = origin_of(target) == origin_of(url)
            if is_private or request.data is not None:
                is_followed = error.code in _MOVES and is_same_origin
            else:
                is_followed = error.code in _REDIRECTS and may_lead_to(url, target, allows_plain=allows_plain)
            if not is_followed:
                raise
            error.close()
        if not is_same_origin:
            headers = {name: value for name, value in headers.items() if name in _PUBLIC_HEADERS}
        request = urllib.request.Request(target, request.data, headers, method=request.get_method())
    return send(request)


def may_lead_to(source: str, target: str, *, allows_plain: bool = False) -> bool:
    """Return True if a response from the URL `source` may redirect or refer the client to `target`."""
    is_plain_allowed = allows_plain or source.startswith("http://")
    return target.startswith("https://") or (target.startswith("http://") and is_plain_allowed)


def tls_context(ca_pem: str = "") -> ssl.SSLContext:
    """Return a client TLS context that trusts the system CAs and those in `ca_pem`. Raises ssl.SSLError for invalid PEM."""
    context = ssl.create_default_context()
    set_certificate_checks(context)
    if ca_pem:
        context.load_verify_locations(cadata=ca_pem)
    return context


def set_certificate_checks(context: ssl.SSLContext) -> None:
    """Make a TLS context verify certificates as curl and Docker do.

    Python by default rejects many private CAs, such as those made by `openssl req -x509`. A context that isn't from
    `ssl.create_default_context` also can't trust an intermediate CA alone.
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
    except ValueError, OverflowError:
        return 0
    return round(min(max(seconds, 0), _MAX_RETRY_AFTER_SECONDS))


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    def redirect_request(self, *_arguments: Any, **_options: Any) -> None:
        return None
