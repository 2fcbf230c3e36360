"""Reads the host names that lead to a service: `HOST[/PATH]:PORT`, the long form, or a list of both."""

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
"""Characters of a name (RFC 1035)."""

MAX_PATH = 200

LAST_PORT = 65_535

_EXAMPLE = "write it as app.example.com:8000: the name, and the port on which the service listens"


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
    """YAML has two minds about `off`."""
    if isinstance(value.node, Scalar) and isinstance(value.node.value, bool):
        return TLS_AUTO if value.node.value else TLS_OFF
    return value.parsed(_secret, TLS_AUTO) if value.text() else TLS_AUTO


def _secret(text: str) -> str:
    if _SECRET.fullmatch(text):
        return text
    hint = "write auto, off, or the name of a secret that holds the certificate"
    raise StackdError("spec.route.bad", f'"{shortened(text)}" is no name of a secret', hint=hint)


def short_route(text: str) -> Route:
    """The route that `HOST[/PATH]:PORT` means. Raises StackdError("spec.route.bad")."""
    match = _SHORT.fullmatch(text)
    if match is None:
        hint = "leave out http:// and https://: both work" if "://" in text else _EXAMPLE
        raise StackdError("spec.route.bad", f'"{shortened(text)}" is not a name with a port', hint=hint)
    port = int(match["port"])
    if not 0 < port <= LAST_PORT:
        raise StackdError("spec.route.bad", f"there is no port {port}", hint=f"ports go from 1 to {LAST_PORT}")
    return Route(host=host_name(match["host"]), port=port, path=path_prefix(match["path"] or "/"))


def host_name(text: str) -> str:
    """A host name in its one spelling. Raises StackdError("spec.route.bad")."""
    name = text.lower().removesuffix(".")
    if not _HOST.fullmatch(name) or len(name) > MAX_HOST or _ADDRESS.fullmatch(name):
        hint = "use letters, digits, - and dots; *.example.com stands for all names right below example.com"
        if not text.isascii():
            hint = "write it as it stands in DNS, with xn--"
        raise StackdError("spec.route.bad", f'"{shortened(text)}" is not a host name', hint=hint)
    return name


def path_prefix(text: str) -> str:
    """The path below which requests are meant, without a slash at its end. Raises StackdError("spec.route.bad")."""
    if not _PATH.fullmatch(text) or "//" in text or len(text) > MAX_PATH:
        raise StackdError("spec.route.bad", f'"{shortened(text)}" is not a path', hint="it begins with /, as in /api")
    return text.rstrip("/") or "/"
