"""Reads all of a service's labels for other reverse proxies."""

from __future__ import annotations

from collections.abc import Mapping

from stackd.spec.routing.caddy import read_caddy
from stackd.spec.routing.router import Routing
from stackd.spec.routing.traefik import read_traefik


def routing_in(labels: Mapping[str, str]) -> Routing:
    """Return the routers and middlewares that a service's Traefik and Caddy labels define."""
    if labels.get("traefik.enable", "").lower() == "false":
        return Routing()
    traefik, caddy = read_traefik(labels), read_caddy(labels)
    return Routing(traefik.routers + caddy.routers, traefik.middlewares + caddy.middlewares, traefik.skipped)
