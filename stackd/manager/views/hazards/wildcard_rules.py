"""Finds the host names whose own routes escape an access rule of a matching wildcard route. Pure.

The routes of a host name take precedence over all routes of a wildcard name, whatever their paths. Applying the wildcard's
rule instead would let one stack intercept the requests for another stack's host name.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from stackd.spec.hazards import Hazard
from stackd.spec.routing.router import PathMatch, Router, is_router_label

ESCAPED_RULE = "deploy.route.escaped_rule"


class HostRoute(NamedTuple):
    """A router of a service. It `is_open` if it passes every visitor's requests to that service."""

    stack: str
    service: str
    router: Router
    is_restricted: bool
    is_open: bool
    is_in_stack_file: bool
    """It comes from `x-stackd.route`, and not from labels."""

    @property
    def host(self) -> str:
        return self.router.route.host

    @property
    def path(self) -> str:
        return self.router.route.path


def wildcard_of(host: str) -> str:
    return f"*.{host.partition('.')[2]}"


def find_escapes(wildcards: Iterable[HostRoute], routes: Sequence[HostRoute]) -> Iterator[tuple[HostRoute, HostRoute]]:
    """Yield each restricted wildcard route with the open one among the `routes` of a host name that gets its requests.

    A route for exactly the wildcard's path is a choice.
    """
    by_path: defaultdict[str, list[HostRoute]] = defaultdict(list)
    for route in routes:
        by_path[route.path.rstrip("/")].append(route)
    for wildcard in wildcards:
        path = wildcard.path
        of_same_path = by_path.get(path.rstrip("/"), ())
        if not wildcard.is_restricted or any(_has_same_requests(route, wildcard) for route in of_same_path):
            continue
        shorter = (route for end in range(len(path)) for route in by_path.get(path[:end], ()))
        covering = (route for route in shorter if route.router.covers_path(path))
        winner = max(covering, key=lambda route: (len(route.path), route.is_restricted, route.is_open), default=None)
        if winner is not None and winner.is_open:
            yield wildcard, winner


def _has_same_requests(route: HostRoute, wildcard: HostRoute) -> bool:
    return route.router.match is not PathMatch.EXACT or wildcard.router.match is PathMatch.EXACT


def escape_hazard(wildcard: HostRoute, route: HostRoute) -> Hazard:
    exposed = f"{route.host}{wildcard.path}"
    return Hazard(
        code=ESCAPED_RULE,
        subject=exposed,
        message=f"the access rules of {wildcard.router.route} do not protect {exposed}, because {route.router.route} has its "
        "own route",
        choices=(
            f"if it is meant to be public, {_public_route(route, wildcard.path)}",
            "to protect it, give that addition the same rules",
        ),
        key=f"services.{route.service}",
    )


def _public_route(route: HostRoute, path: str) -> str:
    """Describe the line that gives a path its own route, in the syntax that the service uses."""
    router = route.router
    if is_router_label(router.label):
        name = "".join(filter(str.isalnum, path))
        return f'add the label `{router.label}-{name}.rule=Host("{route.host}") && PathPrefix("{path}")`'
    if route.is_in_stack_file:
        return f"add `{{host: {route.host}, path: {path}, port: {router.route.port}}}` to the list in `x-stackd.route`"
    return f"add a route for {route.host}{path} to its labels"
