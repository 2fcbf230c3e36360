"""Reads a service's `x-stackd.route` key, which sends HTTP requests for a host name to the service: `HOST[/PATH]:PORT`, a
mapping, or a list of either.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from stackd.base.errors import StackdError
from stackd.base.records import Pairs, pairs
from stackd.base.time import Duration
from stackd.spec.document import Located
from stackd.spec.nodes import Scalar, shortened
from stackd.spec.routing import values
from stackd.spec.routing.validation import contradictions
from stackd.spec.routing.values import host_name, path_prefix
from stackd.spec.stack import TLS_AUTO, TLS_OFF, ForwardAuth, Route
from stackd.spec.syntax.amounts import duration
from stackd.spec.yaml.value import Keys, Value

ROUTE_KEYS = Keys(
    frozenset(
        {
            "host",
            "path",
            "port",
            "tls",
            "http2",
            "redirect",
            "strip_path",
            "allow",
            "users",
            "forward_auth",
            "hsts",
            "security_headers",
            "headers",
            "compress",
            "timeout",
            "middlewares",
        }
    ),
    elsewhere={
        "drain": "use drain_time, at the same level as route",
        "websocket": "remove the key: WebSockets work without configuration",
    },
)
FORWARD_AUTH_KEYS = Keys(frozenset({"url", "headers", "sign_in"}))

_SHORT = re.compile(r"(?P<host>[^/:]+)(?P<path>/[^:]*)?:(?P<port>\d{1,5})")
_SECRET = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")

MAX_HOST, MAX_PATH = values.MAX_HOST, values.MAX_PATH

LAST_PORT = 65_535

IDENTITY_HEADERS = (
    *("Remote-User", "Remote-Groups", "Remote-Email", "Remote-Name"),
    *("X-Auth-Request-User", "X-Auth-Request-Groups", "X-Auth-Request-Email", "X-Auth-Request-Preferred-Username"),
)
"""The headers that `forward_auth` passes to the task by default: those of Authelia and of oauth2-proxy."""

_EXAMPLE = "use the host name and the port that the service listens on, such as app.example.com:8000"


def read_routes(value: Value) -> tuple[Located[Route], ...]:
    items = value.distinct_items() if value.is_list() else [value]
    found = [Located(item.path, route, item.node) for item in items if (route := _route(item)) is not None]
    return tuple(found)


def _route(value: Value) -> Route | None:
    if not value.is_mapping():
        return value.parsed(short_route, None)
    fields = value.fields(ROUTE_KEYS)
    for name in ("host",) if "redirect" in fields else ("host", "port"):
        if name not in fields:
            value.error("spec.route.bad", f"{value.path} has no {name}", _EXAMPLE)
    route = Route(
        host=fields.read("host", lambda field: field.parsed(host_name, ""), ""),
        port=fields.read("port", lambda field: field.integer(1, LAST_PORT), 0),
        path=fields.read("path", lambda field: field.parsed(path_prefix, "/"), "/"),
        tls=fields.read("tls", _tls, TLS_AUTO),
        http2=fields.read("http2", Value.boolean, False),
        redirect=fields.read("redirect", lambda field: field.parsed(values.redirect_target, ""), ""),
        strip_path=fields.read("strip_path", Value.boolean, False),
        allow=fields.read("allow", lambda field: _one_or_more(field, values.network), ()),
        users=fields.read("users", lambda field: field.parsed(values.reference, ""), ""),
        forward_auth=fields.read("forward_auth", _forward_auth, None),
        hsts=fields.read("hsts", Value.boolean, False),
        security_headers=fields.read("security_headers", Value.boolean, False),
        headers=fields.read("headers", _headers, ()),
        compress=fields.read("compress", Value.boolean, False),
        timeout_ns=fields.read("timeout", duration, Duration(0)),
        middlewares=fields.read("middlewares", lambda field: _one_or_more(field, values.reference), ()),
    )
    for key, error in contradictions(route):
        fields[key].meaning_error(error.code, f"{value.path}: {error.message}", error.hint)
    return route if route.host and (route.port or route.redirect) else None


def _one_or_more(value: Value, parse: Callable[[str], str]) -> tuple[str, ...]:
    """Read one string or a list. An empty list is an error, because it would leave the route open to everyone."""
    items = value.items() if value.is_list() else [value]
    if not items:
        value.error("spec.route.bad", f"{value.path} is empty", "list at least one entry, or remove the key")
    return tuple(filter(None, (item.parsed(parse, "") for item in items)))


def _forward_auth(value: Value) -> ForwardAuth:
    if not value.is_mapping():
        return ForwardAuth(url=value.parsed(_auth_url, ""), headers=IDENTITY_HEADERS)
    fields = value.fields(FORWARD_AUTH_KEYS)
    if "url" not in fields:
        value.error("spec.route.bad", f"{value.path} has no url", "add `url: http://SERVICE:PORT/PATH`")
    return ForwardAuth(
        url=fields.read("url", lambda field: field.parsed(_auth_url, ""), ""),
        headers=fields.read("headers", lambda field: _one_or_more(field, values.header_name), IDENTITY_HEADERS),
        sign_in=fields.read("sign_in", lambda field: field.parsed(values.location, ""), ""),
    )


def _auth_url(text: str) -> str:
    values.url(text)
    return text.strip()


def _headers(value: Value) -> Pairs:
    return pairs(
        {
            field.checked(values.header_name, name, ""): field.checked(values.header_value, field.kept_text() or "", "")
            for name, field in value.entries().items()
        }
    )


def _tls(value: Value) -> str:
    """Read the `tls` key of an HTTP route: `auto`, `off`, or the name of a secret with a certificate. Booleans are accepted
    too, because YAML 1.1 parses `off` as false.
    """
    if isinstance(value.node, Scalar) and isinstance(value.node.value, bool):
        return TLS_AUTO if value.node.value else TLS_OFF
    return value.parsed(_secret, TLS_AUTO) if value.text() else TLS_AUTO


def _secret(text: str) -> str:
    if _SECRET.fullmatch(text):
        return text
    hint = "use auto, off, or the name of a secret that holds the certificate"
    raise StackdError("spec.route.bad", f'"{shortened(text)}" is not a valid secret name', hint=hint)


def short_route(text: str) -> Route:
    """Parse a route of the form `HOST[/PATH]:PORT`. Raises StackdError `spec.route.bad`."""
    match = _SHORT.fullmatch(text)
    if match is None:
        hint = "remove http:// or https://; a route serves both" if "://" in text else _EXAMPLE
        raise StackdError("spec.route.bad", f'"{shortened(text)}" is not of the form HOST[/PATH]:PORT', hint=hint)
    port = int(match["port"])
    if not 0 < port <= LAST_PORT:
        raise StackdError("spec.route.bad", f"invalid port {port}", hint=f"use a port from 1 to {LAST_PORT}")
    return Route(host=host_name(match["host"]), port=port, path=path_prefix(match["path"] or "/"))
