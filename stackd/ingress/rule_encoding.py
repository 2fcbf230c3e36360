"""Encodes the rules of an HTTP route as text for `rules.lua`, the script that applies them in HAProxy. No I/O.

Rules are separated by commas. Each is its kind and its percent-encoded arguments, separated by colons.
"""

from __future__ import annotations

from collections.abc import Iterator
from urllib.parse import quote

from stackd.base.records import Pairs
from stackd.spec.routing.rules import Rules
from stackd.spec.routing.values import url

HTTPS_ONLY = "https"
"""The rule that refuses a request unless it has reached the proxy, or a trusted one in front of it, over HTTPS."""

_Rule = tuple[str | int | float, ...]


def encode_status(status: int) -> str:
    """Encode the route rule that makes the ingress proxy answer every request with the HTTP status `status`."""
    return f"status:{status}"


def encode_detour(entry: str, clients: tuple[str, ...]) -> str:
    """Encode the rule that gives the requests from some networks to the route with the map entry `entry`."""
    return ":".join(quote(part, safe="/") for part in ("detour", entry, *clients))


def encode_rules(rules: Rules, auth_backend: str) -> str:
    """Encode an HTTP route's rules as text for HAProxy's Lua script. `auth_backend` leads to the route's authentication
    service, in the form of an entry of the route map.
    """
    rows = (*_access(rules, auth_backend), *_changes(rules))
    return ",".join(":".join(quote(str(part), safe="/") for part in row) for row in rows)


def _access(rules: Rules, auth_backend: str) -> Iterator[_Rule]:
    yield from (("allow", *networks) for networks in rules.allow)
    if (limit := rules.rate_limit) is not None:
        yield "rate", limit.per_second, limit.burst
    if (users := rules.basic_auth) is not None:
        yield "users", users.user_header, _flag(users.keeps_authorization)
        yield from (("login", *login) for login in users.logins)
    if (auth := rules.forward_auth) is not None:
        address = url(auth.url)
        authority = address.host if address.port in (80, 443) else f"{address.host}:{address.port}"
        yield "auth", auth_backend, authority, address.target, auth.sign_in
        yield from (("identity", name.lower().replace("_", "-")) for name in auth.headers)


def _changes(rules: Rules) -> Iterator[_Rule]:
    yield from (("redirect", one.location, one.status, _flag(one.keeps_path), one.path) for one in rules.redirects)
    if (cors := rules.cors) is not None:
        yield from (("origin", origin) for origin in cors.origins)
        yield from _headers("cors", cors.headers)
        yield from _headers("preflight", cors.preflight_headers)
    yield from (("strip", prefix) for prefix in rules.strip_prefixes)
    if rules.add_prefix:
        yield "prefix", rules.add_prefix
    yield from _headers("request", rules.request_headers)
    yield from _headers("header", rules.headers)
    yield from _headers("default", rules.default_headers)
    if rules.timeout_ns:
        yield "timeout", rules.timeout_ns // 1_000_000


def _headers(kind: str, headers: Pairs) -> Iterator[_Rule]:
    return ((kind, name.lower(), " ".join(value.split())) for name, value in headers)


def _flag(value: bool) -> str:
    return "1" if value else ""
