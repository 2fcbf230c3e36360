"""The IPv4 routes that a node reports, so that a new network's subnet doesn't overlap addresses that the node's host can reach.

The routes are sent as one of the node's feature strings. Those are stored at every feature level, so a new cluster knows the
routes before it allocates its first subnet.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from ipaddress import IPv4Network, collapse_addresses

from stackd.engine.state.values import NodeDescription

_PREFIX = "routes="

MAX_ROUTES = 128
"""Maximum number of routes that a node reports. If it has more, they are merged into wider ones."""

_SHORTEST_PREFIX = 8
"""Routes with a shorter prefix stand for the whole internet: the default route, or the two halves that a VPN makes of it."""


def routes_feature(routes: Iterable[IPv4Network]) -> str:
    """Return the `routes=A,B,...` string with which a node tells managers the destinations of its host's routes."""
    merged = list(collapse_addresses(route for route in routes if route.prefixlen >= _SHORTEST_PREFIX))
    for length in range(24, _SHORTEST_PREFIX - 1, -4):
        if len(merged) > MAX_ROUTES:
            merged = list(collapse_addresses(one.supernet(new_prefix=min(length, one.prefixlen)) for one in merged))
    return _PREFIX + ",".join(map(str, sorted(merged, key=lambda one: not one.is_private)[:MAX_ROUTES]))


def reported_routes(description: NodeDescription) -> tuple[IPv4Network, ...]:
    """Return the valid routes that a node has reported."""
    return _parse(next((one for one in description.features if one.startswith(_PREFIX)), _PREFIX))


@lru_cache(2048)
def _parse(feature: str) -> tuple[IPv4Network, ...]:
    routes = []
    for text in feature.removeprefix(_PREFIX).split(",")[:MAX_ROUTES]:
        with suppress(ValueError):
            routes.append(IPv4Network(text))
    return tuple(route for route in routes if route.prefixlen >= _SHORTEST_PREFIX)
