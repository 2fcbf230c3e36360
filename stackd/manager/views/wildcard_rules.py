"""Finds the access rules of wildcard routes that a host name with routes of its own doesn't get. Pure.

The routes of a host name take precedence over all routes of a wildcard name, whatever their paths. Applying the wildcard's
rule instead would let one stack intercept the requests for another stack's host name.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec

from stackd.api.views import WarningView
from stackd.manager.ingress.resolve import ResolvedRoute


class BypassedRule(NamedTuple):
    """A `wildcard` route with an access rule, and a shorter `route` without one that gets its requests for one host name."""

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
    """Yield each access rule of a wildcard route that a host name escapes without having a route for that very path."""
    by_host: defaultdict[str, list[ResolvedRoute]] = defaultdict(list)
    for route in served:
        by_host[route.host].append(route)
    for host, routes in by_host.items():
        wildcards = by_host.get(f"*.{host.partition('.')[2]}", ()) if not host.startswith("*") else ()
        for wildcard in (one for one in wildcards if one.rules.restricts_access):
            covering = [one for one in routes if one.covers(_on_host(wildcard, host))]
            winner = max(covering, key=lambda one: len(one.router.route.path), default=None)
            if winner is not None and winner.router.route.path != wildcard.router.route.path and _is_open(winner):
                yield BypassedRule(wildcard, winner)


def _on_host(route: ResolvedRoute, host: str) -> ResolvedRoute:
    router = route.router
    return route._replace(router=router._replace(route=msgspec.structs.replace(router.route, host=host)))


def _is_open(route: ResolvedRoute) -> bool:
    return route.problem is None and not route.rules.restricts_access and not route.rules.redirects_everything
