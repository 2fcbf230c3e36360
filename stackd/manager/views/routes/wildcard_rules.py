"""Finds the host names whose own HTTP routes bypass the access rules of a matching wildcard route. No I/O.

The routes of a host name take precedence over all routes of a wildcard name, whatever their paths. Applying the wildcard's
rule instead would let one stack intercept the requests for another stack's host name.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import NamedTuple

import msgspec

from stackd.api.views import WarningView
from stackd.manager.ingress.resolved_route import ResolvedRoute, RouteIndex

MAX_PER_HOST = 5
"""Number of bypassed rules that are reported for one host name. The next ones show once these are fixed."""


class BypassedRule(NamedTuple):
    """A `wildcard` HTTP route with an access rule, and the unprotected `route` with a shorter path that receives its requests
    for one host name.
    """

    wildcard: ResolvedRoute
    route: ResolvedRoute

    @property
    def stacks(self) -> set[str]:
        return {self.wildcard.service.stack, self.route.service.stack}

    @property
    def warning(self) -> WarningView:
        exposed = f"{self.route.host}{self.wildcard.router.route.path}"
        cause = f"{self.route.name} has its own route"
        return WarningView(
            message=f"the access rules of {self.wildcard.name} do not protect {exposed}, because {cause}",
            hint=f"add a route for {exposed}, with the same rules unless it is meant to be public",
        )


def bypassed_rules(served: Iterable[ResolvedRoute]) -> Iterator[BypassedRule]:
    """Yield each access rule of a wildcard HTTP route that is bypassed for a host name, unless that name has its own route for
    exactly the same path.
    """
    by_host: defaultdict[str, list[ResolvedRoute]] = defaultdict(list)
    for route in served:
        by_host[route.host].append(route)
    protected = {host: [one for one in routes if one.rules.restricts_access] for host, routes in by_host.items()}
    for host, routes in by_host.items():
        if not host.startswith("*") and (wildcards := protected.get(f"*.{host.partition('.')[2]}")):
            yield from islice(_bypassed(wildcards, routes), MAX_PER_HOST)


def _bypassed(wildcards: Iterable[ResolvedRoute], routes: list[ResolvedRoute]) -> Iterator[BypassedRule]:
    index, open_paths = RouteIndex(routes), tuple(one.router.route.path.rstrip("/") for one in routes if _is_open(one))
    for wildcard in (one for one in wildcards if one.router.route.path.startswith(open_paths)) if open_paths else ():
        covering = index.covering(_on_host(wildcard, routes[0].host))
        winner = max(covering, key=lambda one: len(one.router.route.path), default=None)
        if winner is not None and winner.router.route.path != wildcard.router.route.path and _is_open(winner):
            yield BypassedRule(wildcard, winner)


def _on_host(route: ResolvedRoute, host: str) -> ResolvedRoute:
    router = route.router
    return route._replace(router=router._replace(route=msgspec.structs.replace(router.route, host=host)))


def _is_open(route: ResolvedRoute) -> bool:
    return route.problem is None and not route.rules.restricts_access and not route.rules.redirects_everything
