"""Routers and middlewares: what one service says about its HTTP routes, before references to other objects are resolved."""

from __future__ import annotations

import enum
import re
import sys
from typing import NamedTuple

from stackd.spec.routing.rules import NO_RULES, Rules, rules_of
from stackd.spec.stack import TLS_AUTO, TLS_OFF, Route

_PUBLIC_ENTRY_POINT = re.compile(r"(web|https?|(in)?secure)([-_]?((in)?secured?|https?|ssl|tls|80|443))?|.*(public|external).*")


class PathMatch(enum.StrEnum):
    """The way a route's path prefix is compared with a request's path: by whole segments (/api matches /api/x), or as plain
    text (/api also matches /apix).
    """

    SEGMENTS = "segments"
    TEXT = "text"
    EXACT = "exact"


class PathTest(NamedTuple):
    """A path matcher in a Traefik rule, exactly as it is written."""

    text: str
    match: PathMatch
    is_negated: bool = False

    def accepts(self, path: str, *, is_exact: bool) -> bool:
        """Evaluate the matcher for `path` or, without `is_exact`, for a longer path that no matcher names."""
        is_equal = is_exact and path == self.text
        prefix = f"{self.text.rstrip('/')}/" if self.match is PathMatch.SEGMENTS else self.text
        return (is_equal or (self.match is not PathMatch.EXACT and path.startswith(prefix))) != self.is_negated


class Unsupported(NamedTuple):
    """A routing setting of a service that stackd doesn't support, with a hint on what to write instead."""

    message: str
    hint: str


class RegexRedirect(NamedTuple):
    """The options of a `redirectregex` middleware."""

    regex: str
    replacement: str
    status: int


class Middleware(NamedTuple):
    """A named, reusable set of rules for HTTP routes, like a Traefik middleware. `chain` names further middlewares.

    A route that uses a middleware with a `problem` is not served. `skipped` lists settings that stackd ignores, none of which
    restricts access. `unenforced` is a setting with which Traefik may refuse requests. It blocks a route too, but the other
    rules still count when routers are compared. `allowed_hosts` and `reads_forwarded_for` block only some routes
    (`traefik_differences`).
    """

    rules: Rules = NO_RULES
    chain: tuple[str, ...] = ()
    regex_redirect: RegexRedirect | None = None
    redirects_to_https: bool = False
    sign_in: str = ""
    problem: Unsupported | None = None
    skipped: tuple[Unsupported, ...] = ()
    unenforced: Unsupported | None = None
    allowed_hosts: tuple[str, ...] = ()
    reads_forwarded_for: bool = False


class Router(NamedTuple):
    """One host name and path of a service, with its own rules and the middlewares that it names (`inline`).

    - `route`: its port is 0 if the labels give none. `https` means that the tasks serve TLS.
    - `excluded`: paths below the route's that it must not serve.
    - `priority`: 0 unless the labels set one. `rule_length` is Traefik's default priority, and 0 outside of Traefik.
    - `backend_host`: the DNS name to which the labels send requests, if they give one. It must name the service itself.
    - `unusable`: set if stackd cannot tell which requests the router matches, or where it sends them. `route` then covers all
      requests that it may match, and its host is "" if that could be any.

    A Traefik router also has its `label`, the conditions of its rule (`paths`, `clients`, `has_host_pattern`), and the
    middlewares of its Traefik service (`of_service`).
    """

    route: Route
    inline: Middleware = Middleware()
    match: PathMatch = PathMatch.SEGMENTS
    https: bool = False
    excluded: tuple[str, ...] = ()
    priority: int = 0
    rule_length: int = 0
    entry_points: frozenset[str] = frozenset()
    terminates_tls: bool = False
    backend_host: str = ""
    unusable: Unsupported | None = None
    label: str = ""
    paths: tuple[PathTest, ...] = ()
    clients: tuple[str, ...] = ()
    has_host_pattern: bool = False
    of_service: Middleware = Middleware()
    has_backend: bool = True
    has_plain_entry_point: bool = False
    """It terminates TLS on some of its entry points, and serves plain HTTP on others."""
    declines_tls: bool = False
    """Its Traefik labels say that it is meant for plain HTTP, as `tls: off` does in a route."""

    def covers_path(self, path: str) -> bool:
        """Return True if the router matches all requests for a path and for those below it."""
        if self.match is PathMatch.EXACT or any(is_below(path, excluded) for excluded in self.excluded):
            return False
        return path.startswith(self.route.path) if self.match is PathMatch.TEXT else is_below(path, self.route.path)

    @property
    def asks_for_https(self) -> bool:
        """Return True if the router isn't meant for plain HTTP: its labels say so, or its route has a login, HSTS or its own
        certificate.
        """
        route = self.route
        if route.tls == TLS_OFF or self.has_plain_entry_point:
            return False
        return self.terminates_tls or route.tls != TLS_AUTO or bool(route.users or route.forward_auth or route.hsts)

    @property
    def rank(self) -> int:
        """Return the priority by which Traefik orders routers. A router whose rule is missing may have any."""
        return self.priority or self.rule_length or sys.maxsize

    @property
    def is_plain(self) -> bool:
        """Return True if the router only sends a host name and a path prefix to a given port, without any rule."""
        has_rules = self.inline != Middleware() or self.of_service != Middleware()
        has_conditions = self.match is not PathMatch.SEGMENTS or bool(self.excluded or self.priority)
        return bool(self.route.port) and not (has_rules or has_conditions or self.https or self.backend_host)


class Routing(NamedTuple):
    """The routers of a service, the middlewares that it defines, and its routing labels that have no effect. `fault` is the
    internal error that kept the labels from being read.
    """

    routers: tuple[Router, ...] = ()
    middlewares: tuple[tuple[str, Middleware], ...] = ()
    skipped: tuple[Unsupported, ...] = ()
    fault: str = ""

    @property
    def routes(self) -> tuple[Route, ...]:
        """Return the distinct host name and path combinations that are routed to the service."""
        usable = sorted((one for one in self.routers if one.unusable is None), key=lambda one: one.terminates_tls)
        routes = {(one.route.host, one.route.path): one.route for one in usable}
        return tuple(routes[key] for key in sorted(routes))


def router_of(route: Route) -> Router:
    """Return the router for a route in a stack file."""
    return Router(route, Middleware(rules_of(route), chain=route.middlewares))


def is_public_entry_point(name: str) -> bool:
    """Return True for the names that Traefik's entry points for the public ports 80 and 443 usually have."""
    return _PUBLIC_ENTRY_POINT.fullmatch(name) is not None


def is_secure_entry_point(name: str) -> bool:
    """Return True if the name of a Traefik entry point suggests HTTPS."""
    return "https" in name or "secure" in name


def middleware_key(name: str) -> str:
    """Return the key under which a middleware is looked up: its name without Traefik's provider suffix, such as `@file`."""
    return name.partition("@")[0].strip().lower()


def is_below(path: str, prefix: str) -> bool:
    """Return True if a path is `prefix`, or continues it with further segments."""
    return f"{path}/".startswith(f"{prefix.rstrip('/')}/")


def is_router_label(label: str) -> bool:
    """Return True if `Router.label` names a router of Traefik 2 or later, and no frontend of Traefik 1."""
    return label.lower().startswith("traefik.http.routers.")
