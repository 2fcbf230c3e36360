"""The ports of a task to which its service's routes and published ports lead (design/releases)."""

from __future__ import annotations

from collections import defaultdict

from stackd.engine.state.model import Service
from stackd.engine.state.routes.listening import IMAGE_PORT
from stackd.engine.state.routes.lookups import has_ingress_node, routers_of
from stackd.engine.state.view import View

POOL_SIZE = 10
"""So many consecutive published ports are a pool, as for passive FTP. Its sockets come and go with the clients."""


def port_targets(view: View, version: Service, *, with_routes: bool = True) -> dict[str, set[int]]:
    """Return the TCP ports to which the routes and published ports of a service's version lead, by name. Each target also has
    a name of its own, so it stays awaited when its route is renamed.
    """
    row = view.specs.get(version.spec)
    published = [port for port in row.spec.ports if port.protocol == "tcp"] if row is not None else []
    pooled = _pooled({port.target for port in published})
    found = [
        (f"port {port.published}" if port.published else "", port.target) for port in published if port.target not in pooled
    ]
    if with_routes:
        found += _routes(view, version)
    targets = defaultdict[str, set[int]](set)
    for name, port in found:
        for key in filter(None, (name, str(port))):
            targets[key].add(port)
    return targets


def routed_targets(view: View, version: Service) -> set[int]:
    """Return the TCP ports to which the routes of a service's version lead."""
    return {port for _, port in _routes(view, version)}


def _routes(view: View, version: Service) -> list[tuple[str, int]]:
    if not version.settings.routes and not has_ingress_node(view):
        return []
    default = min(version.settings.exposed_ports, default=IMAGE_PORT)
    routes = (router.route for router in routers_of(view, version) if router.unusable is None and not router.route.redirect)
    return [(f"route {route.host}{route.path}", route.port or default) for route in routes]


def _pooled(ports: set[int]) -> set[int]:
    runs = (range(first, first + POOL_SIZE) for first in ports)
    return {port for run in runs if ports.issuperset(run) for port in run}


def lends_network(view: View, service: Service) -> bool:
    """Return True if other services share this one's network. The listeners may be theirs, and they start only once it runs."""
    rows = filter(None, (view.specs.get(user.spec) for user in view.dependents_of(service)))
    return any(
        row.spec.network_of and view.full_service_name(service.stack, row.spec.network_of) == service.name for row in rows
    )
