"""Reads a service's `x-stackd.route` key, which sends HTTP requests for a host name to the service: `HOST[/PATH]:PORT`, a
mapping, or a list of either.
"""

from __future__ import annotations

import re

from stackd.base.errors import StackdError
from stackd.spec.document import Located
from stackd.spec.nodes import Scalar, shortened
from stackd.spec.read import keys
from stackd.spec.read.value import Value
from stackd.spec.stack import TLS_AUTO, TLS_OFF, Route

_SHORT = re.compile(r"(?P<host>[^/:]+)(?P<path>/[^:]*)?:(?P<port>\d{1,5})")
_HOST = re.compile(r"(\*\.)?([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?)(\.[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?)*")
_PATH = re.compile(r"/[A-Za-z0-9._~!$&'()*+,;=@%/-]*")
_SECRET = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
_ADDRESS = re.compile(r"[0-9.]+")

MAX_HOST = 253
"""Maximum length of a host name (RFC 1035)."""

MAX_PATH = 200

LAST_PORT = 65_535

_EXAMPLE = "use the host name and the port that the service listens on, such as app.example.com:8000"


def read_routes(value: Value) -> tuple[Located[Route], ...]:
    items = value.distinct_items() if value.is_list() else [value]
    found = [Located(item.path, route, item.node) for item in items if (route := _route(item)) is not None]
    return tuple(found)


def _route(value: Value) -> Route | None:
    if not value.is_mapping():
        return value.parsed(short_route, None)
    fields = value.fields(keys.ROUTE)
    for name in ("host", "port"):
        if name not in fields:
            value.error("spec.route.bad", f"{value.path} has no {name}", _EXAMPLE)
    route = Route(
        host=fields.read("host", lambda field: field.parsed(host_name, ""), ""),
        port=fields.read("port", lambda field: field.integer(1, LAST_PORT), 0),
        path=fields.read("path", lambda field: field.parsed(path_prefix, "/"), "/"),
        tls=fields.read("tls", _tls, TLS_AUTO),
        http2=fields.read("http2", Value.boolean, False),
    )
    return route if route.host and route.port else None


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


def host_name(text: str) -> str:
    """Validate and normalize a host name. Raises StackdError `spec.route.bad`."""
    name = text.lower().removesuffix(".")
    if not _HOST.fullmatch(name) or len(name) > MAX_HOST or _ADDRESS.fullmatch(name):
        hint = "use letters, digits, - and dots; *.example.com matches the direct subdomains of example.com"
        if not text.isascii():
            hint = "use the Punycode form (xn--...)"
        raise StackdError("spec.route.bad", f'"{shortened(text)}" is not a valid host name', hint=hint)
    return name


def path_prefix(text: str) -> str:
    """Validate a route's path prefix and strip its trailing slash. Raises StackdError `spec.route.bad`."""
    if not _PATH.fullmatch(text) or "//" in text or len(text) > MAX_PATH:
        raise StackdError("spec.route.bad", f'"{shortened(text)}" is not a valid path', hint="start it with /, as in /api")
    return text.rstrip("/") or "/"
