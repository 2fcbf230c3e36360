"""API representations of HTTP ingress routes: their services, HTTPS status and problems. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.agent.messages import INGRESS_FEATURE
from stackd.api.views import NameView, ProblemView, rfc3339
from stackd.base.time import Instant
from stackd.engine.state.model import Certificate, CertificateOrder, Service
from stackd.engine.state.routes import has_ingress_node, ingress_ports, routes_of
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.ingress.acme_challenges import challenge_for
from stackd.manager.core.lookup import node_name
from stackd.security.internal_ca import is_private_name
from stackd.spec.stack import TLS_AUTO, TLS_OFF, Route

_NO_ENTRY = "the cluster has no entry node to serve host names"


def name_views(view: View) -> tuple[NameView, ...]:
    """Return the status of every HTTP ingress route, sorted by host name and path. Routes derived from service labels for other
    proxies, such as Traefik, are included only if some node runs the ingress proxy.
    """
    with_labels = has_ingress_node(view)
    named = [
        (str(route), service, route)
        for service in view.services.values()
        if not service.removing
        for route in (routes_of(view, service) if with_labels else service.settings.routes)
    ]
    named.sort(key=lambda one: (one[0], one[1].created_at, one[1].id))
    first: dict[str, Service] = {}
    return tuple(_route_view(view, route, service, first.setdefault(name, service)) for name, service, route in named)


def _route_view(view: View, route: Route, service: Service, owner: Service) -> NameView:
    is_given = route.tls not in (TLS_AUTO, TLS_OFF)
    certificate = view.certificates.get(route.host) if route.tls == TLS_AUTO else None
    order = view.name_orders.get(route.host)
    has_https = certificate is not None or (is_given and route.host not in view.name_orders)
    lacking = _unserved_reason(view, service, owner)
    return NameView(
        name=str(route),
        service=service.name,
        port=route.port,
        https=has_https,
        https_until=rfc3339(certificate.until) if certificate is not None else None,
        message=lacking or (_renewal_error(certificate, order) if has_https else _http_only_reason(view, route, order)),
        served=not lacking,
        https_renews_at=rfc3339(certificate.renew_at) if certificate is not None else None,
    )


def _unserved_reason(view: View, service: Service, owner: Service) -> str:
    """Return the reason why requests for an HTTP ingress route do not reach `service`, or "" if they do. `owner` is the service
    that claimed the route first.
    """
    if not has_ingress_node(view):
        return _NO_ENTRY
    if owner is not service:
        return f"the route is already used by {owner.name}"
    row = view.specs.get(service.spec)
    networks = [view.networks.get(one.network) for one in row.spec.networks] if row is not None else []
    statuses = [view.network_statuses.get(network.id) for network in networks if network is not None]
    if not any(status is not None and status.doorways for status in statuses):
        return f"{service.name} is not on a network that entry nodes can join"
    return "" if view.ledger.running.count(service.id) else f"{service.name} has no running task"


def _renewal_error(certificate: Certificate | None, order: CertificateOrder | None) -> str:
    """Return the reason why a due certificate renewal is failing, or ""."""
    if certificate is None or order is None or not order.trouble:
        return ""
    return (
        f"certificate renewal failed: {_order_error(order)}. The current certificate is valid until {_day(certificate.until)}"
    )


def _http_only_reason(view: View, route: Route, order: CertificateOrder | None) -> str:
    if route.tls == TLS_OFF:
        return "HTTP only, as set in the stack file"
    if route.tls != TLS_AUTO:
        return f"HTTP only: {order.trouble if order is not None else 'the certificate is being checked'}"
    if is_private_name(route.host):
        return "the certificate is being issued"
    acme = view.cluster.acme if view.cluster is not None else None
    if acme is None:
        return "HTTP only: run `stackd cluster update --acme-email ADDRESS` to get certificates for public names"
    if not challenge_for(route.host, acme):
        return "HTTP only: a wildcard name needs the dns-01 challenge; run `stackd cluster update --acme-hook PROGRAM`"
    return _order_error(order) if order is not None and order.trouble else "the certificate is being ordered"


def _order_error(order: CertificateOrder) -> str:
    return f"{order.trouble}. Next try {_minute(order.next_try)}"


def _day(at: Instant) -> str:
    return (rfc3339(at) or "")[:10]


def _minute(at: Instant) -> str:
    return f"{(rfc3339(at) or '')[:16].replace('T', ' ')} UTC" if at else "now"


def name_problems(view: View) -> Iterator[ProblemView]:
    """Yield the HTTP ingress problems for `stackd status`: nodes that should run the ingress proxy but cannot, services that
    take its ports, and routes that no node is configured to serve.
    """
    for node in view.ingress_nodes():
        status = view.node_statuses.get(node.id)
        if ingress_ports(node) is None or status is None or status.state is not NodeState.READY:
            continue
        if INGRESS_FEATURE not in status.description.features:
            name = node_name(view, node.id)
            yield ProblemView(
                level="act",
                kind="name",
                subject=name,
                what=f"node {name} cannot act as an entry node",
                why="the node has no cluster networking, which needs root and nftables, or runs an older stackd",
                next=f"run `stackd doctor` on the node to see what is missing, or run `stackd node update --entry off {name}`",
            )
    yield from _port_conflicts(view)
    unserved = [name.name for name in name_views(view) if name.message == _NO_ENTRY]
    if unserved:
        more = f" and {len(unserved) - 1} more" if len(unserved) > 1 else ""
        yield ProblemView(
            level="act",
            kind="name",
            subject=unserved[0],
            what=_NO_ENTRY,
            why=f"{unserved[0]}{more} can't be reached",
            next="run `stackd node update --entry on NODE` to serve them on that node's ports 80 and 443",
        )


def _port_conflicts(view: View) -> Iterator[ProblemView]:
    """Yield a problem for each service that publishes a port on which the HTTP ingress proxy listens, and so receives the
    traffic that is meant for the proxy.
    """
    taken = {port for node in view.ingress_nodes() for port in ingress_ports(node) or ()}
    for endpoint in view.endpoints.values() if taken else ():
        service = view.services.get(endpoint.service_id)
        for port in endpoint.ports:
            if service is not None and port.protocol == "tcp" and port.published in taken:
                yield ProblemView(
                    level="act",
                    kind="name",
                    subject=service.name,
                    stack=service.stack,
                    what=f"{service.name} publishes port {port.published}",
                    why="entry nodes cannot serve host names on that port",
                    next=f"publish another port, or replace it with a route: `x-stackd: {{route: HOST:{port.target}}}`",
                )
