"""The warnings of a plan about published ports that the entry nodes' proxy needs. Read-only."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.api.views import WarningView
from stackd.engine.state.routes.lookups import DEFAULT_INGRESS_PORTS, ingress_ports, routers_of
from stackd.engine.state.view import View
from stackd.spec.stack import PublishMode


def proxy_port_warnings(after: View, services: Iterable[str]) -> Iterator[WarningView]:
    """Yield a warning for each such port of the named services. A service with a route will need an entry node in any case."""
    entries = {node.id: ports for node in after.ingress_nodes() if (ports := ingress_ports(node))}
    for service in filter(None, map(after.service_named, services)):
        row = after.specs.get(service.submitted.spec)
        if row is None or service.removing:
            continue
        for port in row.spec.ports:
            nodes = {node for node, ports in entries.items() if port.published in ports}
            if port.mode is PublishMode.HOST:
                nodes.intersection_update(after.ledger.live_tasks_by_node(service.id))
            will_clash = not entries and bool(service.settings.routes) and port.published in DEFAULT_INGRESS_PORTS
            if port.protocol != "tcp" or not (nodes or will_clash):
                continue
            hint = f"remove the port from `ports`, or keep it for Compose with `x-stackd: {{omit: {{ports: [{port.target}]}}}}`"
            if not routers_of(after, service):
                hint += f"; a route replaces it: `x-stackd: {{route: HOST:{port.target}}}`"
            message = (
                f"{service.name} publishes port {port.published}, which the proxy needs for routes, so one of them will fail"
            )
            yield WarningView(message=message, hint=hint)
