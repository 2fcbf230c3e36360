"""The HTTPS-only routes that stay in clear text while they have no certificate, because stackd 1.6 has served them so.

Refusing their requests would let an upgrade take a site down. They are listed when the cluster's records are converted.
"""

from __future__ import annotations

from collections.abc import Iterator

from stackd.engine.state.routes.host_certificates import served_certificate
from stackd.engine.state.routes.lookups import has_ingress_node, routers_of
from stackd.engine.state.view import View
from stackd.spec.stack import TLS_AUTO, Route


def may_stay_in_clear(view: View, route: Route) -> bool:
    """Return True if an HTTPS-only route is served without a certificate."""
    return view.cluster is not None and str(route) in view.cluster.clear_routes


def lacks_certificate(view: View, route: Route) -> bool:
    """Return True if a route has no automatic certificate yet, or its secret was found to be missing or invalid."""
    if route.tls == TLS_AUTO:
        return served_certificate(view, route.host) is None
    return route.host in view.name_orders


def routes_in_clear(view: View) -> tuple[str, ...]:
    """Return the names of the routes that are served without a certificate, and may be HTTPS-only."""
    return tuple(sorted(set(_routes_in_clear(view)))) if has_ingress_node(view) else ()


def _routes_in_clear(view: View) -> Iterator[str]:
    for service in view.services.values():
        for router in routers_of(view, service):
            may_ask_for_https = router.asks_for_https or router.route.middlewares
            if may_ask_for_https and lacks_certificate(view, router.route):
                yield str(router.route)


def still_in_clear(view: View, names: tuple[str, ...]) -> tuple[str, ...]:
    """Return those of the named routes whose host name has got no automatic certificate since."""
    return tuple(name for name in names if served_certificate(view, name.partition("/")[0]) is None)
