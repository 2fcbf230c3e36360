"""Whom a task lets in from the node's own network, as a chain for the nftables of its network namespace. Pure.

All tasks of a node have an address in that network: it is the way out, and the way of published ports and of the host itself.
Tasks reach each other on networks that they share. Only where one of them has no address there, as those of earlier versions,
they do so here.

The rules are those of the task, as a bridge with isolated ports would keep clients of published ports out as well: where
br_netfilter is loaded, it leads them from task to task without a way through the host.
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
    """A task at `address` in the node's own network, `subnet`. `networks` are those on which others find it, `bare` those among
    them on which it has no address."""

    address: str
    subnet: IPv4Network
    networks: frozenset[str] = frozenset()
    bare: frozenset[str] = frozenset()
    gateway: str = ""
    """The host's address there, if the network is an engine's."""


def let_in(gates: Mapping[Key, Gate]) -> dict[Key, tuple[str, ...]]:
    """The addresses of other tasks that each of them lets in."""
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
    """The chain as it stands in the table of virtual addresses: a table of its own would take as long again to load.
    `interface` is the one in the node's own network. An engine's has no IPv6 unless its owner wants it so, and the host's
    address there isn't known."""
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
