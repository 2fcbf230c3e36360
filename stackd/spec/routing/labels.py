"""Reads all of a service's labels for other reverse proxies."""

from __future__ import annotations

from collections.abc import Mapping

from stackd.base.numbers import whole_number
from stackd.spec.routing.caddy import caddy_port_labels, read_caddy
from stackd.spec.routing.router import Routing
from stackd.spec.routing.traefik import read_traefik, traefik_port_labels
from stackd.spec.syntax.ports import LARGEST_PORT


def routing_in(labels: Mapping[str, str]) -> Routing:
    """Return the routers and middlewares that a service's Traefik and Caddy labels define."""
    if _is_disabled(labels):
        return Routing()
    traefik, caddy = read_traefik(labels), read_caddy(labels)
    return Routing(traefik.routers + caddy.routers, traefik.middlewares + caddy.middlewares, traefik.skipped)


def labels_with_bad_ports(labels: Mapping[str, str]) -> list[str]:
    """Return the names of the labels that would send a route's requests to a port above 65535."""
    if _is_disabled(labels):
        return []
    ports = (*traefik_port_labels(labels), *caddy_port_labels(labels))
    return sorted({label for label, port in ports if port.isdecimal() and whole_number(port, most=LARGEST_PORT) is None})


def _is_disabled(labels: Mapping[str, str]) -> bool:
    return labels.get("traefik.enable", "").lower() == "false"
