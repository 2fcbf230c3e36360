"""Allocation of service endpoints: a virtual IP on each network, and published ports (semantics 15.3).

Both are stable. A virtual IP is kept while the service is on the network, and a dynamic port while the service publishes that
target port. Explicit port numbers are checked for cluster-wide conflicts at admission.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from stackd.engine.allocate.ipam import AddressAllocator, AllocationError, networks_without_address
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service
from stackd.engine.state.networks.properties import DYNAMIC_FIRST, DYNAMIC_LAST
from stackd.engine.state.status import Endpoint, NetworkStatus
from stackd.engine.state.view import View
from stackd.spec.stack import EndpointMode, Port, PublishMode, TaskSpec

NO_PORT = "allocate.port.exhausted"


def reconcile_endpoint(
    draft: Draft, service: Service, spec: TaskSpec, networks: list[NetworkStatus], allocator: AddressAllocator
) -> Endpoint:
    """Allocate and release a service's virtual IPs and published ports to match its spec, and return the record that holds
    them. If allocation fails, the record's `reason` holds the error code.
    """
    present = draft.endpoints.get(service.id) or Endpoint(service_id=service.id)
    wanted = networks if service.settings.endpoint_mode is EndpointMode.VIP else []
    endpoint = msgspec.structs.replace(present, reason="", error="")
    try:
        endpoint = _with_ports(draft, service, spec, endpoint)
        endpoint = _with_addresses(endpoint, wanted, allocator)
    except AllocationError as error:
        if present.reason != error.code:
            draft.event("service.unallocated", service.name, error.message, stack=service.stack)
        endpoint = msgspec.structs.replace(endpoint, reason=error.code, error=error.message)
    if endpoint != Endpoint(service_id=service.id) or service.id in draft.endpoints:
        draft.put(endpoint)
    return endpoint


def _with_addresses(endpoint: Endpoint, wanted: list[NetworkStatus], allocator: AddressAllocator) -> Endpoint:
    """Return a service's endpoint record with one virtual IP on each network in `wanted`, releasing those on other networks."""
    ids = {status.id for status in wanted}
    kept = tuple(one for one in endpoint.virtual if one.network in ids)
    lacking = networks_without_address(kept, wanted)
    if not lacking and kept == endpoint.virtual:
        return endpoint
    return msgspec.structs.replace(endpoint, virtual=(*kept, *allocator.attach(lacking)))


def _with_ports(draft: Draft, service: Service, spec: TaskSpec, endpoint: Endpoint) -> Endpoint:
    """Return a service's endpoint record with the spec's published ports, allocating a number for ingress-mode ports that have
    none.

    For host-mode ports without a number, the node chooses one.
    """
    kept = _allocated_ports(spec, endpoint)
    ports: list[Port] = []
    used: set[tuple[str, int]] | None = None
    for port in spec.ports:
        if port.published or port.mode is PublishMode.HOST:
            ports.append(port)
            continue
        number = kept.pop((port.protocol, port.target), 0)
        if not number:
            used = used if used is not None else set(_used(draft, service))
            number = _free_port(port, used | {(one.protocol, one.published) for one in ports} | _values(kept))
        ports.append(msgspec.structs.replace(port, published=number))
    return msgspec.structs.replace(endpoint, ports=tuple(ports))


def _allocated_ports(spec: TaskSpec, endpoint: Endpoint) -> dict[tuple[str, int], int]:
    """Return the previously allocated dynamic ports by protocol and target, except numbers that the spec now requests
    explicitly.
    """
    explicit = {(port.protocol, port.published) for port in spec.ports if port.published}
    return {
        (port.protocol, port.target): port.published
        for port in endpoint.ports
        if port.mode is PublishMode.INGRESS
        and DYNAMIC_FIRST <= port.published <= DYNAMIC_LAST
        and (port.protocol, port.published) not in explicit
    }


def _values(kept: dict[tuple[str, int], int]) -> set[tuple[str, int]]:
    return {(protocol, number) for (protocol, _), number in kept.items()}


def _used(view: View, service: Service) -> Iterator[tuple[str, int]]:
    """Yield the explicit published ports of all services and the allocated ports of all other services."""
    for other in view.services.values():
        row = view.specs.get(other.spec)
        if row is not None and not other.removing:
            yield from ((port.protocol, port.published) for port in row.spec.ports if port.published)
    for endpoint in view.endpoints.values():
        if endpoint.service_id != service.id:
            yield from ((port.protocol, port.published) for port in endpoint.ports)


def _free_port(port: Port, used: set[tuple[str, int]]) -> int:
    for number in range(DYNAMIC_FIRST, DYNAMIC_LAST + 1):
        if (port.protocol, number) not in used:
            return number
    raise AllocationError(NO_PORT, f"no free port between {DYNAMIC_FIRST} and {DYNAMIC_LAST} for target port {port.target}")


def drop_endpoint(draft: Draft, service: Service) -> None:
    """Release the virtual IPs and published ports of a service that is being removed."""
    draft.delete(Endpoint, service.id)
