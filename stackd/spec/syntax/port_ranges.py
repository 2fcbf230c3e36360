"""Ranges of a service's ports in the container, as in `git:22` and `game:7000-7010/udp`."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from stackd.base.errors import StackdError
from stackd.spec.document import PortDocument
from stackd.spec.nodes import shortened
from stackd.spec.port_range import PortRange, ServicePorts
from stackd.spec.syntax.ports import LARGEST_PORT, PROTOCOLS

_RANGE = re.compile(rf"([0-9]{{1,5}})(?:-([0-9]{{1,5}}))?(?:/({'|'.join(PROTOCOLS)}))?")


def port_range(text: str) -> PortRange | None:
    """Parse `FIRST[-LAST][/PROTOCOL]`. Return None if it is invalid."""
    found = _RANGE.fullmatch(text)
    if found is None:
        return None
    first = int(found[1])
    last = int(found[2] or first)
    if not 1 <= first <= last <= LARGEST_PORT:
        return None
    return PortRange(first, last, found[3] or "tcp")


def service_ports(text: str) -> ServicePorts:
    """Parse `SERVICE:RANGE`. Raises StackdError `spec.port.bad`."""
    service, _, rest = text.partition(":")
    ports = port_range(rest)
    if not service or ports is None:
        hint = "give the service and the port in its container, such as git:22 or game:7000-7010/udp"
        raise StackdError("spec.port.bad", f'"{shortened(text)}" is not SERVICE:PORT', hint=hint)
    return ServicePorts(service, ports)


def target_of(port: PortDocument) -> tuple[str, int]:
    """Return the protocol of a published port, and its number in the container."""
    return port.protocol or "tcp", port.target


def targets_in(ranges: Iterable[PortRange]) -> Iterator[tuple[str, int]]:
    """Yield each protocol and number once, however much the ranges overlap."""
    reached: dict[str, int] = {}
    for ports in sorted(ranges):
        first = max(ports.first, reached.get(ports.protocol, 0) + 1)
        for number in range(first, ports.last + 1):
            reached[ports.protocol] = number
            yield ports.protocol, number


def stored_targets(texts: Iterable[str]) -> set[tuple[str, int]]:
    """Return the protocols and numbers in a service's `closed_ports`."""
    return set(targets_in(filter(None, map(port_range, texts))))


def ranges_of(targets: Iterable[tuple[str, int]]) -> list[PortRange]:
    """Join consecutive ports into ranges."""
    ranges: list[PortRange] = []
    for protocol, number in sorted(set(targets)):
        first = number
        if ranges and ranges[-1].protocol == protocol and ranges[-1].last == number - 1:
            first = ranges.pop().first
        ranges.append(PortRange(first, number, protocol))
    return ranges
