"""Lookups of ingress nodes and of the HTTP routes of a service. The results are derived from the state and never stored."""

from __future__ import annotations

from functools import lru_cache

from stackd.base.numbers import whole_number
from stackd.base.records import Pairs
from stackd.engine.state.faults import parse_contained
from stackd.engine.state.model import ENTRY_LABEL, Node, Service
from stackd.engine.state.view import View
from stackd.spec.ports import LARGEST_PORT
from stackd.spec.proxy_labels import LabelRoutes, routes_in
from stackd.spec.stack import Route

DEFAULT_INGRESS_PORTS = 80, 443

_OFF = ("", "off", "false", "no")


def ingress_ports(node: Node | None) -> tuple[int, int] | None:
    """Return the HTTP and HTTPS ports on which a node runs the ingress proxy, according to its `stackd.entry` label, or None if
    it runs none.
    """
    value = next((value for name, value in node.labels if name == ENTRY_LABEL), "") if node is not None else ""
    if value.lower() in _OFF:
        return None
    first, _, second = value.partition(":")
    http, https = whole_number(first, 1, LARGEST_PORT), whole_number(second, 1, LARGEST_PORT)
    return (http, https) if http and https else DEFAULT_INGRESS_PORTS


def has_ingress_node(view: View) -> bool:
    """Return True if any node runs stackd's HTTP ingress proxy. If none does, services' labels for other proxies, such as
    Traefik, are ignored.
    """
    return any(ingress_ports(node) is not None for node in view.ingress_nodes())


def routes_of(view: View, service: Service) -> tuple[Route, ...]:
    """Return the HTTP routes of a service: those in its stack file, or else those derived from its labels."""
    return service.settings.routes or routes_from_labels(view, service).routes


def routes_from_labels(view: View, service: Service) -> LabelRoutes:
    """Return the HTTP routes declared by labels for other proxies, such as Traefik: from the service's labels, or else from its
    container labels.
    """
    found = _read(service.settings.labels)
    if found != _NOTHING:
        return found
    row = view.specs.get(service.spec)
    return _read(row.spec.container.labels) if row is not None else _NOTHING


_NOTHING = LabelRoutes()


@lru_cache(4096)
def _read(labels: Pairs) -> LabelRoutes:
    return parse_contained(routes_in, labels) if labels else _NOTHING
