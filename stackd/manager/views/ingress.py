"""Host names for people: where each leads, whether it has https, and what it lacks. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.agent.messages import TAKES_NAMES
from stackd.api.views import NameView, ProblemView, rfc3339
from stackd.base.time import Instant
from stackd.engine.state.model import Certificate, NameOrder, Service
from stackd.engine.state.routes import entry_ports, has_entry, routes_of
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.ingress.acme_challenges import challenge_for
from stackd.manager.core.lookup import node_name
from stackd.security.names import is_own
from stackd.spec.stack import TLS_AUTO, TLS_OFF, Route

_NO_ENTRY = "no node takes requests for host names"


def name_views(view: View) -> tuple[NameView, ...]:
    """All names that lead to services, in their order. Labels for other proxies count once there is an entry node."""
    with_labels = has_entry(view)
    named = [
        (str(route), service, route)
        for service in view.services.values()
        if not service.removing
        for route in (routes_of(view, service) if with_labels else service.settings.routes)
    ]
    named.sort(key=lambda one: (one[0], one[1].created_at, one[1].id))
    first: dict[str, Service] = {}
    return tuple(_shown(view, route, service, first.setdefault(name, service)) for name, service, route in named)


def _shown(view: View, route: Route, service: Service, owner: Service) -> NameView:
    is_given = route.tls not in (TLS_AUTO, TLS_OFF)
    certificate = view.certificates.get(route.host) if route.tls == TLS_AUTO else None
    order = view.name_orders.get(route.host)
    has_https = certificate is not None or (is_given and route.host not in view.name_orders)
    lacking = _lacking(view, service, owner)
    return NameView(
        name=str(route),
        service=service.name,
        port=route.port,
        https=has_https,
        https_until=rfc3339(certificate.until) if certificate is not None else None,
        message=lacking or (_why_old(certificate, order) if has_https else _why_http(view, route, order)),
        served=not lacking,
        https_renews_at=rfc3339(certificate.renew_at) if certificate is not None else None,
    )


def _lacking(view: View, service: Service, owner: Service) -> str:
    """Why nobody gets an answer from the service under the name; "" if they do."""
    if not has_entry(view):
        return _NO_ENTRY
    if owner is not service:
        return f"it leads to {owner.name}, which was there first"
    row = view.specs.get(service.spec)
    networks = [view.networks.get(one.network) for one in row.spec.networks] if row is not None else []
    statuses = [view.network_statuses.get(network.id) for network in networks if network is not None]
    if not any(status is not None and status.doorways for status in statuses):
        return f"{service.name} is on no network that entry nodes can be on"
    return "" if view.ledger.running.count(service.id) else f"no task of {service.name} runs"


def _why_old(certificate: Certificate | None, order: NameOrder | None) -> str:
    """Why there is no new certificate though it is time for one; "" if all is well."""
    if certificate is None or order is None or not order.trouble:
        return ""
    return f"no new certificate: {_trouble(order)}. The one in use is good until {_day(certificate.until)}"


def _why_http(view: View, route: Route, order: NameOrder | None) -> str:
    if route.tls == TLS_OFF:
        return "http alone, as its file says"
    if route.tls != TLS_AUTO:
        return f"http alone: {order.trouble if order is not None else 'its certificate is being looked at'}"
    if is_own(route.host):
        return "its certificate is being made"
    acme = view.cluster.acme if view.cluster is not None else None
    if acme is None:
        return "http alone: `stackd cluster update --acme-email ADDRESS` gets certificates for public names"
    if not challenge_for(route.host, acme):
        return "http alone: a * is proved in DNS, which `stackd cluster update --acme-hook PROGRAM` lets stackd change"
    return _trouble(order) if order is not None and order.trouble else "its certificate is being asked for"


def _trouble(order: NameOrder) -> str:
    return f"{order.trouble}. Next try {_minute(order.next_try)}"


def _day(at: Instant) -> str:
    return (rfc3339(at) or "")[:10]


def _minute(at: Instant) -> str:
    return f"{(rfc3339(at) or '')[:16].replace('T', ' ')} UTC" if at else "now"


def name_problems(view: View) -> Iterator[ProblemView]:
    """One for all names that nobody serves, as no node does; and one for each entry node that can't be one."""
    for node in view.entry_nodes():
        status = view.node_statuses.get(node.id)
        if entry_ports(node) is None or status is None or status.state is not NodeState.READY:
            continue
        if TAKES_NAMES not in status.description.features:
            name = node_name(view, node.id)
            yield ProblemView(
                level="act",
                kind="name",
                subject=name,
                what=f"node {name} can't take requests for host names",
                why="it has no networks of the cluster, which takes root and nftables, or an older stackd",
                next=f"`stackd doctor` there says what it lacks; `stackd node update --entry off {name}` does without it",
            )
    yield from _published_beside(view)
    asked = [name.name for name in name_views(view) if name.message == _NO_ENTRY]
    if asked:
        more = f" and {len(asked) - 1} more" if len(asked) > 1 else ""
        yield ProblemView(
            level="act",
            kind="name",
            subject=asked[0],
            what=_NO_ENTRY,
            why=f"{asked[0]}{more} can't be reached",
            next="`stackd node update --entry on NODE` makes a node take them, at its ports 80 and 443",
        )


def _published_beside(view: View) -> Iterator[ProblemView]:
    """Services that publish a port of an entry node: what comes in there goes to them, whatever name it is for."""
    taken = {port for node in view.entry_nodes() for port in entry_ports(node) or ()}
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
                    why="entry nodes get no requests for host names there",
                    next=f"publish another port, or none: `x-stackd: {{route: HOST:{port.target}}}` leads a name there",
                )
