"""Limits VXLAN, for overlay networks and the routing mesh, to the members of the cluster.

A node with several addresses may send from any of them, so each node reports all of its addresses as feature flags.
"""

from __future__ import annotations

from collections.abc import Collection

from stackd.engine.state.nodes.addresses import ADDRESSES, MAX_ADDRESSES
from stackd.net.constants import WIREGUARD_DEVICE_PREFIX, vxlan_port
from stackd.net.kernel.filter_table import NO_FILTER, Filter
from stackd.net.kernel.forwarding import OWNER_ALIAS
from stackd.net.kernel.netlink import Netlink

TABLE = "inet stackd_members"

_LOCAL_DEVICES = (WIREGUARD_DEVICE_PREFIX, "docker")
"""Name prefixes of devices whose addresses aren't used between hosts."""


def address_feature() -> str:
    """Return the `addresses=A,B,...` string with which this node tells managers from which IP addresses it may send VXLAN
    packets. Raises OSError.
    """
    with Netlink() as netlink:
        links, addresses = netlink.links(), netlink.addresses()
    local = {link.index for link in links if link.alias.startswith(OWNER_ALIAS) or link.name.startswith(_LOCAL_DEVICES)}
    by_link: dict[tuple[int, int], list[str]] = {}
    for index, address in addresses:
        if index not in local and not (address.ip.is_loopback or (address.version == 6 and address.ip.is_link_local)):
            by_link.setdefault((index, address.version), []).append(str(address.ip))
    ranked = sorted((rank, key, address) for key, own in by_link.items() for rank, address in enumerate(own))
    return ADDRESSES + ",".join(sorted({address for _, _, address in ranked[:MAX_ADDRESSES]}))


def build_filter(members: Collection[str]) -> Filter:
    """Return the nftables rules that accept VXLAN packets only from the cluster nodes' addresses (`members`) and through
    WireGuard. If `members` is empty, nothing is filtered.

    Tasks can't send VXLAN to those addresses either, because masquerading would make their packets appear to come from a node.
    """
    if not members:
        return NO_FILTER
    definitions = f"""\
    set members4 {{ type ipv4_addr; }}
    set members6 {{ type ipv6_addr; }}
    chain from_member {{
        ip saddr @members4 accept
        ip6 saddr @members6 accept
        drop
    }}
    chain input {{
        type filter hook input priority filter
        udp dport {vxlan_port()} iifname != "lo" iifname != "{WIREGUARD_DEVICE_PREFIX}*" goto from_member
    }}
    chain forward {{
        type filter hook forward priority filter
        udp dport {vxlan_port()} ip daddr @members4 goto from_member
        udp dport {vxlan_port()} ip6 daddr @members6 goto from_member
    }}
"""
    v6 = frozenset(address for address in members if ":" in address)
    return Filter(definitions, {"members4": frozenset(members) - v6, "members6": v6})
