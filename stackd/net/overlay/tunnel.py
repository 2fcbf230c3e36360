"""Computes a network's VXLAN parameters and its forwarding entries for remote tasks. No I/O.

A task's MAC address is derived from its IPv4 address, so a node needs only that address and the task's host.
"""

from __future__ import annotations

import hashlib
import socket
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass

from stackd.net.desired_state import DesiredNetwork, NetworkMember
from stackd.net.kernel.vxlan import VxlanEntries, canonical_address

OVERHEAD = {4: 50, 6: 70}
"""Bytes that VXLAN adds to each packet, by the IP version of the hosts."""

_MIN_IPV4_MTU = 576
"""Packet size that every IPv4 host accepts (RFC 791)."""

_MIN_IPV6_MTU = 1280
"""Minimum MTU of IPv6 (RFC 8200, section 5). The kernel deletes the IPv6 addresses of an interface with a lower one."""


@dataclass(frozen=True, slots=True)
class Tunnel:
    """The VXLAN ID of a network, and the IP version used between the hosts."""

    vni: int
    version: int = 4


def tunnel_of(network: DesiredNetwork) -> Tunnel | None:
    """Return a network's VXLAN parameters, or None if it has no VXLAN ID or no tasks on other nodes."""
    hosts = hosts_of(network)
    return Tunnel(network.vni, version_of(hosts)) if network.vni and hosts else None


def vxlan_entries_of(network: DesiredNetwork, version: int) -> VxlanEntries:
    """Return the VXLAN forwarding and neighbour entries for a network's tasks on other nodes. Only nodes whose address has this
    IP version are included, because one VXLAN device can't use both.
    """
    hosts: dict[bytes, str] = {}
    neighbours: dict[str, bytes] = {}
    for member in _remote_members(network):
        if (6 if ":" in member.host else 4) != version:
            continue
        hardware = hardware_address(socket.inet_aton(member.v4))
        hosts[hardware] = member.host
        neighbours[member.v4] = hardware
        if member.v6:
            neighbours[canonical_address(member.v6)] = hardware
    return VxlanEntries(hosts, neighbours)


def through_wireguard(entries: VxlanEntries, addresses: Mapping[str, str]) -> VxlanEntries:
    """Redirect forwarding entries to the hosts' `addresses` inside WireGuard. A host without one gets no packets."""
    hosts = {hardware: addresses[host] for hardware, host in entries.hosts.items() if host in addresses}
    return VxlanEntries(hosts, entries.neighbours)


def hosts_of(network: DesiredNetwork) -> frozenset[str]:
    """Return the addresses of the other hosts that have tasks on a network."""
    return frozenset(member.host for member in _remote_members(network))


def version_of(hosts: Collection[str]) -> int:
    """Return the IP version for VXLAN between these hosts: 6 only if all of them have IPv6 addresses."""
    return 6 if hosts and all(":" in host for host in hosts) else 4


def inner_mtu(outer: int, version: int, *, has_ipv6: bool = False) -> int:
    """Return the MTU for tasks when the path MTU between the hosts is `outer`. `has_ipv6` is True if the tasks use IPv6."""
    floor = _MIN_IPV6_MTU if has_ipv6 else _MIN_IPV4_MTU
    return max(floor, outer - OVERHEAD[version])


def hardware_address(seed: bytes) -> bytes:
    """Derive a locally administered MAC address from `seed`. An IPv4 address is embedded unchanged, as Docker does."""
    return b"\x02\x42" + (seed if len(seed) == 4 else hashlib.sha256(seed).digest()[:4])


def _remote_members(network: DesiredNetwork) -> Iterator[NetworkMember]:
    return (member for service in network.services for member in service.members if member.host and member.v4)
