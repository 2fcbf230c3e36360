"""The inbound filter that isolates tasks on the node-local bridge, as an nftables chain in each task's namespace. No I/O.

Every task has an address on that bridge, for outbound traffic, published ports and access from the host. Tasks should reach
each other only over networks that they share. They may use the bridge only if one of them has no address on the shared network,
like a task that was started while the overlay was unavailable.

Isolated bridge ports wouldn't work, because they also block published ports: with br_netfilter loaded, that traffic goes from
task to task without being routed by the host.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network

from stackd.net.bridge import ipam


@dataclass(frozen=True, slots=True)
class IsolationFilter:
    """The data for the firewall rules that keep other tasks from reaching a task over the node-local bridge, where it has
    `address` in `subnet`.

    `networks` are the networks that the task belongs to. `unaddressed` are those among them on which it has no address, so that
    their traffic has to use the bridge.
    """

    address: str
    subnet: IPv4Network
    networks: frozenset[str] = frozenset()
    unaddressed: frozenset[str] = frozenset()
    gateway: str = ""
    """The host's address on the task's bridge if Docker Engine manages that bridge, otherwise ""."""


def allowed_peers[Key](filters: Mapping[Key, IsolationFilter]) -> dict[Key, tuple[str, ...]]:
    """Return, for each task, the addresses of the other tasks that may reach it over the node-local bridge."""
    unaddressed = {network for isolation in filters.values() for network in isolation.unaddressed}
    if not unaddressed:
        return dict.fromkeys(filters, ())
    found = {network: [isolation for isolation in filters.values() if network in isolation.networks] for network in unaddressed}
    return {
        key: tuple(
            sorted(
                {
                    other.address
                    for network in isolation.networks & unaddressed
                    for other in found[network]
                    if other is not isolation and network in isolation.unaddressed | other.unaddressed
                }
            )
        )
        for key, isolation in filters.items()
    }


def render_chain(isolation: IsolationFilter, interface: str, addresses: Sequence[str]) -> str:
    """Return the nftables chain that drops packets from other tasks on `interface`, a task's interface on the node-local
    bridge. Packets from the host and from `addresses` are allowed.

    The chain is part of the load balancer's table, because a separate table would double the load time. IPv6 isn't filtered on
    a Docker Engine network: it is off unless the user enables it, and the host's address there is unknown.
    """
    own = ipam.gateway(isolation.subnet)
    host_mac = ipam.hardware_address(own).hex(":")
    others = (
        f'        iifname "{interface}" meta nfproto ipv6 ether saddr != {host_mac} drop\n' if not isolation.gateway else ""
    )
    exceptions = f'        iifname "{interface}" ip saddr {{ {", ".join(addresses)} }} accept\n' if addresses else ""
    return f"""\
    chain gate {{
        type filter hook prerouting priority raw
{exceptions}\
        iifname "{interface}" ip saddr {isolation.subnet} ip saddr != {isolation.gateway or own} drop
{others}\
    }}
"""
