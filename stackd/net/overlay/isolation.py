"""The inbound filter that isolates tasks on the node-local bridge, as an nftables chain in each task's namespace. No I/O.

Every task has an address on that bridge, for outbound traffic, published ports and access from the host. Tasks should reach
each other only over networks that they share. They may use the bridge only if one of them has no address on the shared network,
like tasks started by earlier versions.

Isolated bridge ports wouldn't work, because they also block published ports: with br_netfilter loaded, that traffic goes from
task to task without being routed by the host.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network
from typing import TypeVar

from stackd.net.bridge import ipam as pool

Key = TypeVar("Key")


@dataclass(frozen=True, slots=True)
class Gate:
    """Isolation settings of a task with `address` in the node-local `subnet`.

    `networks` are the networks that it belongs to, and `unaddressed` those among them on which it has no address.
    """

    address: str
    subnet: IPv4Network
    networks: frozenset[str] = frozenset()
    bare: frozenset[str] = frozenset()
    gateway: str = ""
    """The host's address in the subnet, if that is a Docker Engine network."""


def let_in(gates: Mapping[Key, Gate]) -> dict[Key, tuple[str, ...]]:
    """Return, for each task, the addresses of the other tasks that may reach it over the node-local bridge."""
    bare = {network for gate in gates.values() for network in gate.bare}
    if not bare:
        return dict.fromkeys(gates, ())
    found = {network: [gate for gate in gates.values() if network in gate.networks] for network in bare}
    return {
        key: tuple(
            sorted(
                {
                    other.address
                    for network in gate.networks & bare
                    for other in found[network]
                    if other is not gate and network in gate.bare | other.bare
                }
            )
        )
        for key, gate in gates.items()
    }


def chain(gate: Gate, interface: str, addresses: Sequence[str]) -> str:
    """Return the isolation chain for `interface`, the task's interface on the node-local bridge.

    The chain is part of the load balancer's table, because a separate table would double the load time. IPv6 isn't filtered on
    a Docker Engine network: it is off unless the user enables it, and the host's address there is unknown.
    """
    own = pool.gateway(gate.subnet)
    of_host = pool.hardware_address(own).hex(":")
    others = f'        iifname "{interface}" meta nfproto ipv6 ether saddr != {of_host} drop\n' if not gate.gateway else ""
    exceptions = f'        iifname "{interface}" ip saddr {{ {", ".join(addresses)} }} accept\n' if addresses else ""
    return f"""\
    chain gate {{
        type filter hook prerouting priority raw
{exceptions}\
        iifname "{interface}" ip saddr {gate.subnet} ip saddr != {gate.gateway or own} drop
{others}\
    }}
"""
