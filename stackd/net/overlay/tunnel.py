"""What carries a network's packets between nodes, and what it has to know of the tasks there. Pure.

The hardware address of a task follows from its IPv4 address, so a node needs to be told no more than that, and the host.
"""

from __future__ import annotations

import hashlib
import socket
from collections.abc import Collection, Iterator
from dataclasses import dataclass

from stackd.net.desired_state import Member, NetworkIntent
from stackd.net.kernel.vxlan import Reach, in_short

PORT = 2377
"""The UDP port of the hosts. Not VXLAN's own: Docker Swarm has that, with the same network ids, and both may be on one host."""

OVERHEAD = {4: 50, 6: 70}
"""Bytes that a tunnel adds to each packet, by the IP version of the hosts."""

USUAL_MTU = 1500

_LEAST_MTU = 1280
"""IPv6 doesn't go below that (RFC 8200, 5)."""


@dataclass(frozen=True, slots=True)
class Tunnel:
    """The id that packets carry, and the IP version of the hosts between which they go."""

    vni: int
    version: int = 4


def tunnel_of(network: NetworkIntent) -> Tunnel | None:
    """None if the network ends at this node: nobody elsewhere is on it."""
    hosts = hosts_of(network)
    return Tunnel(network.vni, version_of(hosts)) if network.vni and hosts else None


def reach_of(network: NetworkIntent, version: int) -> Reach:
    """The endpoints on other hosts whose addresses are of this IP version; one tunnel can't have both."""
    hosts: dict[bytes, str] = {}
    neighbours: dict[str, bytes] = {}
    for member in _elsewhere(network):
        if (6 if ":" in member.host else 4) != version:
            continue
        hardware = hardware_address(socket.inet_aton(member.v4))
        hosts[hardware] = member.host
        neighbours[member.v4] = hardware
        if member.v6:
            neighbours[in_short(member.v6)] = hardware
    return Reach(hosts, neighbours)


def hosts_of(network: NetworkIntent) -> frozenset[str]:
    """The other hosts that a network leads to."""
    return frozenset(member.host for member in _elsewhere(network))


def version_of(hosts: Collection[str]) -> int:
    """The IP version of the tunnels between these hosts."""
    return 6 if hosts and all(":" in host for host in hosts) else 4


def inner_mtu(outer: int, version: int) -> int:
    """The largest packet that tasks may send where the way between the hosts takes those of `outer` bytes."""
    return max(_LEAST_MTU, outer - OVERHEAD[version])


def hardware_address(seed: bytes) -> bytes:
    """A locally administered address. That of a task tells its IPv4 address, as Docker makes them."""
    return b"\x02\x42" + (seed if len(seed) == 4 else hashlib.sha256(seed).digest()[:4])


def _elsewhere(network: NetworkIntent) -> Iterator[Member]:
    return (member for service in network.services for member in service.members if member.host and member.v4)
