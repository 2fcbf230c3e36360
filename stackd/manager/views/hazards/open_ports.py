"""Finds the ports of databases and of protected routes that would be open to the internet although no file says so. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.engine.state.nodes.addresses import address_of, is_public, reported_addresses, usable_address
from stackd.engine.state.routes.lookups import has_ingress_node
from stackd.engine.state.view import View
from stackd.manager.views.hazards.databases import is_database_port
from stackd.manager.views.hazards.definitions import DefinedService, Definition, running_definition
from stackd.manager.views.hazards.routes import protected_ports
from stackd.spec.hazards import Hazard
from stackd.spec.names import scoped
from stackd.spec.stack import EVERY_IPV4, Port


def open_port_hazards(view: View, definition: Definition) -> Iterator[Hazard]:
    """Yield a hazard for each such port that has no address, if a node has a public one."""
    hazards = list(unaddressed_port_hazards(view, definition, serves_routes=has_ingress_node(view)))
    if hazards and view.memoized(_has_public_address, {"": ()})[""]:
        yield from hazards


def unaddressed_port_hazards(view: View, definition: Definition, *, serves_routes: bool) -> Iterator[Hazard]:
    ports = [(service, port) for service in definition.services for port in service.task.ports if not port.host_ip]
    if not ports or _lists_its_ports(definition):
        return
    chosen = _chosen_ports(running_definition(view, definition.stack))
    protected = protected_ports(view, definition) if serves_routes else set()
    for service, port in ports:
        if (service.name, port.target) in chosen:
            continue
        if is_database_port(service.task.container.image, port):
            yield _hazard("deploy.port.database", "is a database", definition, service, port)
        elif port.protocol == "tcp" and (service.name, port.target) in protected:
            yield _hazard("deploy.port.protected", "has a route with a login or an allowlist", definition, service, port)


def _lists_its_ports(definition: Definition) -> bool:
    """Return True if a stack has `x-stackd.public_ports`. Of a stack that 1.6 has loaded, only the closed ports show that."""
    return definition.has_public_ports or any(service.settings.closed_ports for service in definition.services)


def _chosen_ports(running: Definition) -> set[tuple[str, int]]:
    """Return the ports that are open on purpose. A file that stops saying so opens nothing."""
    is_listed = _lists_its_ports(running)
    return {
        (service.name, port.target)
        for service in running.services
        for port in service.task.ports
        if port.host_ip == EVERY_IPV4 or (is_listed and not port.host_ip)
    }


def _has_public_address(view: View) -> bool:
    for status in view.node_statuses.values():
        addresses = (address_of(status), *(reported_addresses(status.description.features) or ()))
        if any(is_public(address) for address in addresses if usable_address(address)):
            return True
    return False


def _hazard(code: str, reason: str, definition: Definition, service: DefinedService, port: Port) -> Hazard:
    mapping = f"{port.published or ''}:{port.target}"
    if port.protocol != "tcp":
        mapping += f"/{port.protocol}"
    return Hazard(
        code=code,
        subject=f"{port.target}/{port.protocol}",
        message=f"{scoped(definition.stack, service.name)} {reason}, and publishes its port {port.target} on all "
        "addresses, including a node's public one",
        choices=(
            f'to reach it only from its node, write `"127.0.0.1:{mapping}"`',
            f'to open it to the internet, write `"{EVERY_IPV4}:{mapping}"`',
        ),
        key=f"services.{service.name}.ports",
    )
