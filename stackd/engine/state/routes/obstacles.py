"""Finds the routes that a service's own network settings keep every proxy from serving (design/routes). No I/O."""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from stackd.engine.state.model import NODE_LOCAL, Network, Service
from stackd.engine.state.networks.properties import BRIDGE_DRIVER, PREDEFINED, has_managed_addresses
from stackd.engine.state.routes.lookups import cluster_middlewares, has_ingress_node, label_routing, routers_of
from stackd.engine.state.view import View
from stackd.spec.routing.router import Router, middleware_key


class RouteObstacle(NamedTuple):
    """The `setting` of a service that leaves it without a network which proxies can join, and what to do about it."""

    setting: str
    hint: str

    @property
    def message(self) -> str:
        return f"entry nodes cannot reach a service with {self.setting}"


def route_obstacle(view: View, service: Service) -> RouteObstacle | None:
    """Return what keeps proxies from a service's tasks, whether or not it has a route."""
    row = view.specs.get(service.spec)
    if row is None:
        return None
    if owner := row.spec.network_of:
        return RouteObstacle(f"`network_mode: service:{owner}`", f"move the route to {owner}, whose network it shares")
    names = [attachment.network for attachment in row.spec.networks]
    networks = list(filter(None, map(view.networks.get, names)))
    if any(has_managed_addresses(network.spec) for network in networks):
        return None
    for name in names:
        if name in PREDEFINED:
            hint = f"remove `network_mode`, or `{name}` from its `networks`; or remove the route"
            return RouteObstacle(f"`network_mode: {name}`", hint)
    return _obstacle_in(networks[0]) if networks else None


def _obstacle_in(network: Network) -> RouteObstacle:
    spec = network.spec
    key = f"driver: {spec.driver}" if spec.driver in NODE_LOCAL else f"ipam.driver: {spec.ipam_driver}"
    hint = "add a network without a driver to the service's `networks`"
    if spec.driver == BRIDGE_DRIVER:
        hint = f"deploy any change to its stack file, or {hint}"
    return RouteObstacle(f"`{key}` on its network {network.name}", hint)


def impossible_routes(view: View, service: Service) -> set[str]:
    """Return the host names and paths of `x-stackd.route` whose requests can't reach a service.

    Labels don't count, because they may be left from another proxy while the service's own ports work.
    """
    if not service.settings.routes:
        return set()
    return _unserved_routes(view, service)


def _unserved_routes(view: View, service: Service) -> set[str]:
    if not (service.settings.routes or has_ingress_node(view)) or route_obstacle(view, service) is None:
        return set()
    routes = (router.route for router in routers_of(view, service) if _needs_task(view, service, router))
    return {route.host + route.path.removesuffix("/") for route in routes}


def added_impossible_routes(view: View, service: Service) -> set[str]:
    """Return those of `impossible_routes` that the service's previous version lacked, or could serve."""
    routes = impossible_routes(view, service)
    if not routes or service.previous is None:
        return routes
    return routes - _unserved_routes(view, replace(service, spec=service.previous.spec, settings=service.previous.settings))


def describe_impossible(view: View, service: Service, routes: set[str]) -> str:
    """Say why some of a service's `impossible_routes` aren't served."""
    obstacle = route_obstacle(view, service)
    assert obstacle is not None
    return f"{min(routes)} is not served: {obstacle.message}"


def _needs_task(view: View, service: Service, router: Router) -> bool:
    """Return False for a router that may answer every request with a redirect, or is not served anyway."""
    if router.unusable is not None or not router.has_backend:
        return False
    known = {**cluster_middlewares(view), **dict(label_routing(view, service).middlewares)}
    named = filter(None, (known.get(middleware_key(name)) for name in router.inline.chain))
    return not any(step.rules.redirects_everything or step.regex_redirect for step in (router.inline, *named))
