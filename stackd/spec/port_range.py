"""A range of container ports, as in `x-stackd.public_ports`. `syntax.port_ranges` parses and joins ranges."""

from __future__ import annotations

from typing import NamedTuple


class PortRange(NamedTuple):
    """Consecutive ports in a container."""

    first: int
    last: int
    protocol: str

    def has(self, protocol: str, number: int) -> bool:
        return protocol == self.protocol and self.first <= number <= self.last

    def __str__(self) -> str:
        numbers = str(self.first)
        if self.last != self.first:
            numbers += f"-{self.last}"
        return f"{numbers}/{self.protocol}".removesuffix("/tcp")


class ServicePorts(NamedTuple):
    """An entry of `x-stackd.public_ports`."""

    service: str
    ports: PortRange
