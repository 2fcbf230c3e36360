"""The HTTP routes of a service."""

from __future__ import annotations

from typing import Annotated, ClassVar

from stackd.base.levels import since
from stackd.base.records import Pairs, Record
from stackd.base.time import Duration

ROUTES_LEVEL = 5
"""The cluster feature level (a version that gates new features) that introduced HTTP routes."""

ROUTE_RULES_LEVEL = 6
"""The cluster feature level that introduced rules on HTTP routes, and the settings of the ingress proxy."""

TLS_AUTO, TLS_OFF = "auto", "off"
"""Values of a route's `tls`: the cluster obtains the certificate automatically, or the route has no HTTPS."""


class ForwardAuth(Record):
    """Forward authentication: the proxy asks `url` about each request, and passes the request on if the answer is 2xx.

    `headers` are copied from that answer to the request; a name that ends in `*` is a prefix. After a 401, browsers are sent to
    `sign_in`, if it is set.
    """

    url: str
    headers: tuple[str, ...] = ()
    sign_in: str = ""


class Route(Record):
    """An HTTP route: requests for `host` (or a `*.` wildcard) under the prefix `path` go to `port` of the service's tasks.

    `tls` is `auto`, `off`, or the name of the secret with the certificate. `http2` means that the tasks serve cleartext HTTP/2
    (h2c), as gRPC servers do. The further fields are its rules (`routing.rules`). `port` is 0 if it only redirects.
    """

    needs_level: ClassVar[int] = ROUTES_LEVEL

    host: str
    port: int
    path: str = "/"
    tls: str = TLS_AUTO
    http2: bool = False
    redirect: Annotated[str, since(ROUTE_RULES_LEVEL)] = ""
    strip_path: Annotated[bool, since(ROUTE_RULES_LEVEL)] = False
    allow: Annotated[tuple[str, ...], since(ROUTE_RULES_LEVEL)] = ()
    users: Annotated[str, since(ROUTE_RULES_LEVEL)] = ""
    forward_auth: Annotated[ForwardAuth | None, since(ROUTE_RULES_LEVEL)] = None
    hsts: Annotated[bool, since(ROUTE_RULES_LEVEL)] = False
    security_headers: Annotated[bool, since(ROUTE_RULES_LEVEL)] = False
    headers: Annotated[Pairs, since(ROUTE_RULES_LEVEL)] = ()
    compress: Annotated[bool, since(ROUTE_RULES_LEVEL)] = False
    timeout_ns: Annotated[Duration, since(ROUTE_RULES_LEVEL)] = Duration(0)
    middlewares: Annotated[tuple[str, ...], since(ROUTE_RULES_LEVEL)] = ()

    def __str__(self) -> str:
        return self.host if self.path == "/" else f"{self.host}{self.path}"
