"""Published ports and the way out as nftables text. Pure: what is written here is what the kernel gets.

One table per bridge, named as the bridge. Each port has a chain that leads each new connection to one of its endpoints, at
random; connections keep the endpoint that they have. A map finds the chain, so a change of one port touches no other.
Clients on other machines keep their address; clients on this host (also on 127.0.0.1) and endpoints of the same bridge
are masqueraded, or the answers would not come back the way they went.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network
from typing import NamedTuple

ANY_ADDRESS = ("", "0.0.0.0")


class Place(NamedTuple):
    """A port of the host; `host_ip` "" is all its addresses."""

    protocol: str
    number: int
    host_ip: str = ""

    def __str__(self) -> str:
        return f"{self.number}/{self.protocol}"


@dataclass(frozen=True, slots=True)
class PublishedPort:
    """`published` on the host (on `host_ip`, or on all its addresses) leads to `target` of an endpoint. Endpoints that name the
    same `sharers` have a port together; "" is for one alone."""

    published: int
    target: int
    protocol: str = "tcp"
    host_ip: str = ""
    sharers: str = ""

    @property
    def place(self) -> Place:
        return Place(self.protocol, self.published, "" if self.host_ip in ANY_ADDRESS else self.host_ip)


@dataclass(frozen=True, slots=True)
class Target:
    """Where a port leads: the address and port of an endpoint."""

    address: str
    port: int


MAPS = """\
    map published {
        type inet_proto . inet_service : verdict
    }
    map published_at {
        type ipv4_addr . inet_proto . inet_service : verdict
    }
"""
"""Where a table finds the chain of a port: of all addresses of the host, and of one."""

LOOKUPS = """\
        fib daddr type local meta l4proto { tcp, udp } ip daddr . meta l4proto . th dport vmap @published_at
        fib daddr type local meta l4proto { tcp, udp } meta l4proto . th dport vmap @published
"""


def table(bridge: str, subnet: IPv4Network) -> str:
    """The whole table without a single port; replaces one that exists."""
    return f"""\
{drop_table(bridge)}\
table ip {bridge} {{
{MAPS}\
    chain martians {{
        type filter hook prerouting priority raw
        iifname "{bridge}" ip daddr 127.0.0.0/8 drop
    }}
    chain prerouting {{
        type nat hook prerouting priority dstnat
{LOOKUPS}\
    }}
    chain output {{
        type nat hook output priority -100
{LOOKUPS}\
    }}
    chain postrouting {{
        type nat hook postrouting priority srcnat
        ip saddr {subnet} oifname != "{bridge}" masquerade
        oifname "{bridge}" ct status dnat fib saddr type local masquerade
        oifname "{bridge}" ct status dnat ip saddr {subnet} masquerade
    }}
}}
"""


def lead(bridge: str, place: Place, targets: Sequence[Target], but_from: Sequence[str] = ()) -> str:
    """Lead new connections at a port to `targets`, in place of those it has led to; with none the port is forwarded no more.
    Those from the subnets in `but_from` are left alone.

    The last rule is for packets that are in the chain at the moment when it is replaced. They go on with the old rules, but the
    kernel has emptied the map of those already. Without that rule their clients would be refused."""
    chain = f"ip {bridge} {_chain(place)}"
    if not targets:
        return f"delete element ip {bridge} {_map(place)} {{ {_key(place)} }}\nflush chain {chain}\ndelete chain {chain}\n"
    choices = ", ".join(f"{number} : {target.address} . {target.port}" for number, target in enumerate(targets))
    return (
        f"add chain {chain}\nflush chain {chain}\n"
        + "".join(f"add rule {chain} ip saddr {subnet} accept\n" for subnet in but_from)
        + f"add rule {chain} meta l4proto {place.protocol} dnat ip to numgen random mod {len(targets)} map {{ {choices} }}\n"
        f"add rule {chain} meta l4proto {place.protocol} dnat ip to {targets[0].address}:{targets[0].port}\n"
        f"add element ip {bridge} {_map(place)} {{ {_key(place)} : goto {_chain(place)} }}\n"
    )


def drop_table(bridge: str) -> str:
    """Remove everything, also if there is nothing."""
    return f"add table ip {bridge}\ndelete table ip {bridge}\n"


def _map(place: Place) -> str:
    return "published_at" if place.host_ip else "published"


def _key(place: Place) -> str:
    key = f"{place.protocol} . {place.number}"
    return f"{place.host_ip} . {key}" if place.host_ip else key


def _chain(place: Place) -> str:
    name = f"{place.protocol}_{place.number}"
    return f"{name}_at_{place.host_ip}" if place.host_ip else name
