"""Applies `x-stackd.public_ports`: a port that it doesn't list isn't published. Pure.

A closed port leaves the service's `ports`, so nodes and executors need to know nothing of the key.
"""

from __future__ import annotations

import ipaddress

from msgspec.structs import replace

from stackd.spec.diagnostics.problems import Problems
from stackd.spec.diagnostics.source_map import SourceMap
from stackd.spec.document import PortDocument, ServiceDocument, StackDocument
from stackd.spec.hazards import Hazard
from stackd.spec.syntax.port_ranges import ranges_of, target_of


def is_loopback(port: PortDocument) -> bool:
    return bool(port.host_ip) and ipaddress.ip_address(port.host_ip).is_loopback


def uses_host_network(service: ServiceDocument, stack: StackDocument) -> bool:
    names = [stack.networks[key].name or key for key in service.networks if key in stack.networks]
    return service.network_mode == "host" or "host" in names


def with_public_ports(stack: StackDocument, sources: SourceMap, problems: Problems) -> StackDocument:
    """Return a merged stack whose services publish only their listed ports, and those on a loopback address."""
    services = dict(stack.services)
    for name, service in stack.services.items():
        entries = service.extension.public_ports
        if entries is None:
            continue
        if not uses_host_network(service, stack):
            services[name] = _with_closed_ports(service)
        elif not any(entry.value.service == name for entry in entries):
            message = f"x-stackd.public_ports cannot close the ports of {name}, which uses the host's network"
            choices = ("give it `ports` instead", f"accept that with the line `- {name}:1-65535` under that key")
            key = f"services.{name}.networks"
            hazard = Hazard(code="spec.public_ports.host", subject=name, message=message, choices=choices, key=key)
            problems.warning(hazard.code, message, sources.key(service.path), hazard.hint, subject=name)
            problems.hazards.append(hazard)
    _warn_of_unused_entries(stack, problems)
    return replace(stack, services=services)


def _with_closed_ports(service: ServiceDocument) -> ServiceDocument:
    listed = [entry.value.ports for entry in service.extension.public_ports or () if entry.value.service == service.name]
    published = []
    closed = []
    for port in service.ports:
        if is_loopback(port.value) or any(ports.has(*target_of(port.value)) for ports in listed):
            published.append(port)
        else:
            closed.append(port)
    return replace(service, ports=tuple(published), extension=replace(service.extension, closed_ports=tuple(closed)))


def _warn_of_unused_entries(stack: StackDocument, problems: Problems) -> None:
    for entry in stack.extension.public_ports or ():
        name, ports = entry.value
        service = stack.services.get(name)
        if name in stack.inactive or (service and uses_host_network(service, stack)):
            continue
        written = [port.value for port in service.ports] if service else []
        if any(ports.has(*target_of(port)) for port in written):
            continue
        message = f"{entry.path} has no effect: no service {name} publishes port {ports} of its container"
        if meant := ranges_of(target_of(port) for port in written if ports.first <= port.published <= ports.last):
            problems.warning("spec.public_ports.number", message, entry.node.position(), f"write `- {name}:{meant[0]}`")
        else:
            hint = "correct or remove the entry, unless another environment needs it; x-stackd.omit also removes ports"
            problems.warning("spec.public_ports.unused", message, entry.node.position(), hint)
