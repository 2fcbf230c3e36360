"""IP address arithmetic: address ranges as integers, and first-fit search for free subnets.

An address within a pool is an offset from the pool's first address. Stored and displayed addresses use CIDR notation, such as
"10.0.16.5/20".
"""

from __future__ import annotations

import functools
import ipaddress
from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from typing import Literal

import msgspec

from stackd.spec.stack import Pool

OFFSETS_MAX = 1 << 24
"""Maximum number of addresses allocated from one pool: more than any VXLAN network needs, yet few enough to scan."""

IpVersion = Literal[4, 6]


class AddressRange(msgspec.Struct, frozen=True):
    """An inclusive range of IP addresses of one IP version."""

    version: IpVersion
    first: int
    last: int

    def overlaps(self, other: AddressRange) -> bool:
        return self.version == other.version and self.first <= other.last and other.first <= self.last

    def __contains__(self, address: int) -> bool:
        return self.first <= address <= self.last


class AddressSpace(msgspec.Struct, frozen=True):
    """A parsed address pool: its `subnet`, the `usable` range for tasks and services, and the `gateway`, which is never
    allocated.
    """

    subnet: AddressRange
    prefix: int
    usable: AddressRange
    gateway: int

    @property
    def capacity(self) -> int:
        """Return the number of addresses that can be allocated from the pool."""
        return self.usable.last - self.usable.first + 1 - (self.gateway in self.usable)

    def format_address(self, address: int) -> str:
        """Format an address of this pool in CIDR notation."""
        return f"{_address(self.subnet.version, address)}/{self.prefix}"


def subnet_range(text: str) -> AddressRange:
    """Return the address range of a subnet in CIDR notation. Raises ValueError if it is invalid."""
    network = ipaddress.ip_network(text, strict=False)
    return AddressRange(4 if network.version == 4 else 6, int(network.network_address), int(network.broadcast_address))


@functools.lru_cache(maxsize=8192)  # a network has one or two pools, and they are parsed for every allocated address
def address_space(pool: Pool) -> AddressSpace:
    """Parse a pool that has a subnet. Raises ValueError if its subnet, range and gateway are inconsistent.

    The usable addresses exclude the network address, the IPv4 broadcast address and the gateway. The gateway defaults to the
    first usable address.
    """
    subnet = subnet_range(pool.subnet)
    prefix = int(pool.subnet.partition("/")[2] or (32 if subnet.version == 4 else 128))
    usable = AddressRange(subnet.version, subnet.first + 1, subnet.last - (subnet.version == 4))
    gateway = _inside(pool.gateway, subnet, "gateway") if pool.gateway else usable.first
    if pool.ip_range:
        within = subnet_range(pool.ip_range)
        if within.version != subnet.version or within.first not in subnet or within.last not in subnet:
            raise ValueError(f"IP range {pool.ip_range} is outside the subnet {pool.subnet}")
        usable = AddressRange(subnet.version, max(usable.first, within.first), min(usable.last, within.last))
    usable = AddressRange(subnet.version, usable.first, min(usable.last, usable.first + OFFSETS_MAX - 1))
    if usable.last < usable.first:
        raise ValueError(f"subnet {pool.subnet} has no usable addresses")
    return AddressSpace(subnet, prefix, usable, gateway)


def _inside(text: str, subnet: AddressRange, what: str) -> int:
    address = ipaddress.ip_address(text)
    if address.version != subnet.version or int(address) not in subnet:
        raise ValueError(f"{what} {text} is outside its subnet")
    return int(address)


def address_number(text: str) -> tuple[IpVersion, int]:
    """Parse an IP address, with or without a prefix length, into its version and integer value. Raises ValueError."""
    address = ipaddress.ip_address(text.partition("/")[0])
    return (4 if address.version == 4 else 6), int(address)


def _address(version: IpVersion, number: int) -> str:
    if version == 4:
        return f"{number >> 24}.{number >> 16 & 255}.{number >> 8 & 255}.{number & 255}"
    return str(ipaddress.IPv6Address(number))


class UsedRanges:
    """A set of used address ranges that can find the first free subnet. Added ranges may touch or overlap."""

    def __init__(self, taken: Iterable[AddressRange]) -> None:
        self._by_version: dict[IpVersion, list[tuple[int, int]]] = {4: [], 6: []}
        for one in taken:
            self.add(one)

    def add(self, taken: AddressRange) -> None:
        """Mark an address range as used, merging it with adjacent and overlapping ranges."""
        ranges = self._by_version[taken.version]
        first, last = taken.first, taken.last
        start = end = bisect_right(ranges, (first, first))
        while start and ranges[start - 1][1] >= first - 1:
            start -= 1
            first, last = min(first, ranges[start][0]), max(last, ranges[start][1])
        while end < len(ranges) and ranges[end][0] <= last + 1:
            last = max(last, ranges[end][1])
            end += 1
        ranges[start:end] = [(first, last)]

    def overlapping(self, wanted: AddressRange) -> bool:
        return self._blocking(wanted) is not None

    def first_free(self, pool: AddressRange, prefix: int, avoided: UsedRanges | None = None) -> str | None:
        """Return the first unused subnet of length `prefix` in `pool` that doesn't overlap `avoided`, or None."""
        bits = 32 if pool.version == 4 else 128
        size = 1 << (bits - prefix)
        start = -(-pool.first // size) * size
        while start + size - 1 <= pool.last:
            candidate = AddressRange(pool.version, start, start + size - 1)
            blocking = self._blocking(candidate)
            if blocking is None and avoided is not None:
                blocking = avoided._blocking(candidate)
            if blocking is None:
                return f"{_address(pool.version, start)}/{prefix}"
            start = -(-(blocking + 1) // size) * size
        return None

    def _blocking(self, wanted: AddressRange) -> int | None:
        """Return the last address of a used range that overlaps `wanted`, or None."""
        ranges = self._by_version[wanted.version]
        at = bisect_left(ranges, (wanted.last + 1, 0))
        return ranges[at - 1][1] if at and ranges[at - 1][1] >= wanted.first else None
