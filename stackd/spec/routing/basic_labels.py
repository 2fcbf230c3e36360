"""The basic reading of Traefik and caddy-docker-proxy labels: routers that have a port label and no middleware.

It applies to a service that has not changed since a release without rules deployed it, so that an upgrade alone serves no new
host name. Its results must therefore never change. `routing.labels` reads the labels of all other services.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

import msgspec

from stackd.base.errors import StackdError
from stackd.base.numbers import whole_number
from stackd.spec.routing.values import host_name, path_prefix
from stackd.spec.stack import Route
from stackd.spec.syntax.ports import LARGEST_PORT


class LabelRoutes(NamedTuple):
    """The HTTP routes derived from a service's Traefik or Caddy labels.

    `unread` lists the unsupported labels that prevent further routes. `bad_ports` lists those among them whose only fault is a
    port above 65535.
    """

    routes: tuple[Route, ...] = ()
    unread: tuple[str, ...] = ()
    bad_ports: tuple[str, ...] = ()


_PREFIXES = ("traefik.", "caddy")

_ROUTER = re.compile(r"traefik\.http\.routers\.([^.]+)\.(.+)")
_SERVICE = re.compile(r"traefik\.http\.services\.([^.]+)\.loadbalancer\.(.+)")
_IGNORED_ROUTER_OPTIONS = re.compile(r"entrypoints|tls|tls\.certresolver|tls\.domains.*")
"""Traefik router options for things that stackd does automatically. They can be ignored."""

_HARMLESS = re.compile(r"traefik\.(enable|docker\.network|docker\.lbswarm|swarm\.network|swarm\.lbswarm|constraint-label)")
_HOSTS = re.compile(r"Host\(\s*(`[^`]+`(?:\s*,\s*`[^`]+`)*)\s*\)")
_PREFIX = re.compile(r"PathPrefix\(\s*`([^`]+)`\s*\)")

_SITE = re.compile(r"(caddy(?:_\d+)?)(?:\.(.+))?")
_UPSTREAMS = re.compile(r"\{\{\s*upstreams(?:\s+(https?|h2c))?(?:\s+(\d+))?\s*\}\}")


def routes_in(labels: Mapping[str, str]) -> LabelRoutes:
    """Return the routes defined by a service's Traefik and Caddy labels."""
    ours = {name: value for name, value in labels.items() if name.startswith(_PREFIXES)}
    if not ours or labels.get("traefik.enable", "").lower() == "false":
        return LabelRoutes()
    found = [*_of_traefik(ours), *_of_caddy(ours)]
    routes = {(route.host, route.path): route for one in found for route in one.routes}
    return LabelRoutes(
        tuple(routes[key] for key in sorted(routes)),
        tuple(sorted({name for one in found for name in one.unread})),
        tuple(sorted({name for one in found for name in one.bad_ports})),
    )


def _with_port(routes: Iterable[Route], label: str, digits: str) -> LabelRoutes:
    """Set the backend port of the HTTP `routes` to `digits`, the port given in the Traefik or Caddy label `label`. If the port
    is invalid or 0, return no routes and list the label as unsupported.
    """
    port = whole_number(digits, most=LARGEST_PORT)
    if not port:  # 0 is a common placeholder for a service that takes no requests
        return LabelRoutes(unread=(label,), bad_ports=(label,) if port is None else ())
    return LabelRoutes(tuple(msgspec.structs.replace(route, port=port) for route in routes))


def _of_traefik(labels: Mapping[str, str]) -> Iterator[LabelRoutes]:
    routers: dict[str, dict[str, str]] = {}
    ports: dict[str, dict[str, str]] = {}
    spellings: dict[tuple[str, str], str] = {}
    for name, value in labels.items():
        if match := _ROUTER.fullmatch(name):
            routers.setdefault(match[1], {})[match[2].lower()] = value
        elif match := _SERVICE.fullmatch(name):
            ports.setdefault(match[1], {})[match[2].lower()] = value
            spellings[match[1], match[2].lower()] = name
        elif name.startswith("traefik.") and not _HARMLESS.fullmatch(name.lower()):
            yield LabelRoutes(unread=(name,))
    for router, options in routers.items():
        prefix = f"traefik.http.routers.{router}"
        target = options.get("service") or (next(iter(ports)) if len(ports) == 1 else router)
        server = ports.get(target, {})
        unread = [
            f"{prefix}.{key}"
            for key in options
            if key not in ("rule", "service") and not _IGNORED_ROUTER_OPTIONS.fullmatch(key)
        ]
        unread += [
            f"traefik.http.services.{target}.loadbalancer.{key}"
            for key, value in server.items()
            if key != "server.port" and (key, value) not in (("server.scheme", "http"), ("server.scheme", "h2c"))
        ]
        if not server.get("server.port", "").isdecimal():
            unread.append(f"{prefix}.rule")
        routes = _by_rule(options.get("rule", ""), server) if not unread else ()
        if routes:
            yield _with_port(routes, spellings[target, "server.port"], server["server.port"])
        else:
            yield LabelRoutes(unread=tuple(unread) or (f"{prefix}.rule",))


def _by_rule(rule: str, server: Mapping[str, str]) -> tuple[Route, ...]:
    """Parse a Traefik rule made of host names, each with at most one path prefix, to routes without a port.

    Return () for any other rule.
    """
    routes: list[Route] = []
    try:
        for part in rule.split("||"):
            hosts, prefix = _HOSTS.search(part), _PREFIX.search(part)
            rest = _PREFIX.sub("", _HOSTS.sub("", part, count=1), count=1)
            if hosts is None or rest.strip(" ()") != ("&&" if prefix else ""):
                return ()
            path = path_prefix(prefix[1]) if prefix else "/"
            http2 = server.get("server.scheme") == "h2c"
            routes += [Route(host=host_name(name.strip(" `")), path=path, port=0, http2=http2) for name in hosts[1].split(",")]
    except StackdError:
        return ()
    return tuple(routes)


def _of_caddy(labels: Mapping[str, str]) -> Iterator[LabelRoutes]:
    sites: dict[str, dict[str, str]] = {}
    for name, value in labels.items():
        if match := _SITE.fullmatch(name):
            sites.setdefault(match[1], {})[match[2] or ""] = value
    for site, options in sites.items():
        unread = [f"{site}.{key}" for key in options if key not in ("", "reverse_proxy")]
        upstreams = _UPSTREAMS.fullmatch(options.get("reverse_proxy", "").strip())
        if "" not in options or upstreams is None or upstreams[1] == "https":
            unread.append(site if "" in options else next(iter(unread), site))
        if unread or upstreams is None:
            yield LabelRoutes(unread=tuple(unread))
            continue
        try:
            names = [host_name(name) for name in re.split(r"[\s,]+", options[""].strip())]
        except StackdError:
            yield LabelRoutes(unread=(site,))
            continue
        routes = (Route(host=name, port=0, http2=upstreams[1] == "h2c") for name in names)
        yield _with_port(routes, f"{site}.reverse_proxy", upstreams[2] or "80")
