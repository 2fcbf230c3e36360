"""Admission check for conflicts between published ports (semantics 27).

Two services may publish the same port in host mode, because they can run on different nodes. An ingress-mode port is reserved
on all nodes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.model import Service
from stackd.engine.state.routes.lookups import DEFAULT_INGRESS_PORTS, ingress_ports
from stackd.engine.state.view import View
from stackd.spec.stack import EndpointMode, Port, PublishMode

PortKey = tuple[str, int]


def check_ports(view: View, written: Iterable[Service]) -> None:
    """Raise Refusal if one of the `written` services publishes a port that another service has requested or been allocated."""
    wanted: dict[PortKey, list[tuple[Service, Port]]] = {}
    for service in written:
        for port in _published(view, service):
            _check_mode(service, port)
            if port.published:
                wanted.setdefault((port.protocol, port.published), []).append((service, port))
    if not wanted:
        return
    for holder, taken in _ports_in_use(view):
        for service, port in wanted.get((taken.protocol, taken.published), ()):
            if service.id != holder.id and PublishMode.INGRESS in (port.mode, taken.mode):
                raise Refusal(
                    "deploy.port.conflict",
                    f"{service.name} publishes port {port.published}/{port.protocol}, which is already used by {holder.name}",
                    "choose another port, or remove the other service first",
                )


def check_entry_ports(view: View, service: Service, before: Service | None) -> None:
    """Raise Refusal if a service starts to publish a port of the entry nodes. It would get the requests for all host names, and
    could obtain their certificates.
    """
    known = _published(view, before) if before is not None else ()
    reserved = {*DEFAULT_INGRESS_PORTS, *(port for node in view.ingress_nodes() for port in ingress_ports(node) or ())}
    for port in _published(view, service):
        if port.protocol == "tcp" and port.published in reserved and port not in known:
            message = f"{service.name} publishes port {port.published}, on which the entry nodes serve the dashboard"
            raise Refusal("deploy.port.conflict", message, f"use another port, or `x-stackd: {{route: HOST:{port.target}}}`")


def _check_mode(service: Service, port: Port) -> None:
    """Raise Refusal for an ingress-mode port in `dnsrr` mode, because there is no virtual IP to forward it to."""
    if service.settings.endpoint_mode is EndpointMode.DNSRR and port.mode is PublishMode.INGRESS:
        raise Refusal(
            "deploy.port.dnsrr",
            f"{service.name} publishes port {port.published or port.target} in ingress mode, but has no virtual IP",
            "publish the port with `mode: host`, or remove `endpoint_mode: dnsrr`",
        )


def _ports_in_use(view: View) -> Iterator[tuple[Service, Port]]:
    """Yield every published port with its service, including dynamically allocated ports."""
    for service in view.services.values():
        if service.removing:
            continue
        ports = _published(view, service)
        yield from ((service, port) for port in ports if port.published)
        endpoint = view.endpoints.get(service.id)
        open_targets = {(port.protocol, port.target) for port in ports if not port.published}
        if endpoint is not None and open_targets:
            yield from ((service, port) for port in endpoint.ports if (port.protocol, port.target) in open_targets)


def _published(view: View, service: Service) -> tuple[Port, ...]:
    """Return the ports published by the service's current spec and by a queued update that waits for its dependencies."""
    digests = dict.fromkeys((service.spec, service.submitted.spec))
    rows = (view.specs.get(digest) for digest in digests)
    return tuple(dict.fromkeys(port for row in rows if row is not None for port in row.spec.ports))
