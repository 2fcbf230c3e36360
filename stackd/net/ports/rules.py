"""nftables rules for published ports and outbound NAT, as text. No I/O.

Each bridge has a table with the same name. Each port has a chain that sends a new connection to a random task; existing
connections keep their task. A map finds the chain, so changing one port doesn't affect others. Remote clients keep their source
address. Clients on this host (including 127.0.0.1) or on the same bridge are masqueraded, so that replies take the same path
back. Nothing else is forwarded to the bridge except replies, so another host on the LAN can't reach a task by routing to its
address.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network
from typing import NamedTuple

ANY_ADDRESS = ("", "0.0.0.0")


class HostPort(NamedTuple):
    """A port of the host. An empty `host_ip` means all addresses."""

    protocol: str
    number: int
    host_ip: str = ""

    def __str__(self) -> str:
        return f"{self.number}/{self.protocol}"


@dataclass(frozen=True, slots=True)
class PublishedPort:
    """A mapping from the host port `published` (on `host_ip`, or all addresses) to the port `target` of a task.

    Tasks with the same `group` share the host port. An empty group makes it exclusive.
    """

    published: int
    target: int
    protocol: str = "tcp"
    host_ip: str = ""
    group: str = ""

    @property
    def host_port(self) -> HostPort:
        return HostPort(self.protocol, self.published, "" if self.host_ip in ANY_ADDRESS else self.host_ip)


@dataclass(frozen=True, slots=True)
class PortTarget:
    """The IP address and port of a task that a published host port is forwarded to."""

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
"""nftables maps from a host port to its chain: one for ports on all addresses, one for ports on a single address."""

LOOKUPS = """\
        fib daddr type local meta l4proto { tcp, udp } ip daddr . meta l4proto . th dport vmap @published_at
        fib daddr type local meta l4proto { tcp, udp } meta l4proto . th dport vmap @published
"""


def render_table(bridge: str, subnet: IPv4Network) -> str:
    """Return the nft commands that recreate a bridge's nftables table with its base rules for outbound NAT and filtering, and
    no published ports yet.
    """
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
    chain forward {{
        type filter hook forward priority filter
        oifname != "{bridge}" accept
        ct state established,related accept
        ct original ip daddr 127.0.0.0/8 drop
        iifname "{bridge}" accept
        ct status dnat accept
        drop
    }}
    chain postrouting {{
        type nat hook postrouting priority srcnat
        ip saddr {subnet} oifname != "{bridge}" masquerade
        oifname "{bridge}" ct status dnat fib saddr type local masquerade
        oifname "{bridge}" ct status dnat ip saddr {subnet} masquerade
    }}
}}
"""


def render_port(bridge: str, host_port: HostPort, targets: Sequence[PortTarget], excluded_subnets: Sequence[str] = ()) -> str:
    """Return the nft commands that forward new connections on a host port to a random one of `targets`, or stop forwarding if
    there are none.

    Clients in `excluded_subnets` aren't forwarded. The last rule is a fallback to the first target, for packets that are in the
    port's chain while it is replaced. They continue with the old rules, whose map the kernel has already emptied, and would
    otherwise be refused.
    """
    chain = f"ip {bridge} {_chain(host_port)}"
    if not targets:
        return (
            f"delete element ip {bridge} {_map(host_port)} {{ {_key(host_port)} }}\nflush chain {chain}\ndelete chain {chain}\n"
        )
    choices = ", ".join(f"{number} : {target.address} . {target.port}" for number, target in enumerate(targets))
    return (
        f"add chain {chain}\nflush chain {chain}\n"
        + "".join(f"add rule {chain} ip saddr {subnet} accept\n" for subnet in excluded_subnets)
        + f"add rule {chain} meta l4proto {host_port.protocol} "
        f"dnat ip to numgen random mod {len(targets)} map {{ {choices} }}\n"
        f"add rule {chain} meta l4proto {host_port.protocol} dnat ip to {targets[0].address}:{targets[0].port}\n"
        f"add element ip {bridge} {_map(host_port)} {{ {_key(host_port)} : goto {_chain(host_port)} }}\n"
    )


def drop_table(bridge: str) -> str:
    """Return the nft commands that delete the nftables table named after a bridge. They succeed even if the table doesn't
    exist.
    """
    return f"add table ip {bridge}\ndelete table ip {bridge}\n"


def _map(host_port: HostPort) -> str:
    return "published_at" if host_port.host_ip else "published"


def _key(host_port: HostPort) -> str:
    key = f"{host_port.protocol} . {host_port.number}"
    return f"{host_port.host_ip} . {key}" if host_port.host_ip else key


def _chain(host_port: HostPort) -> str:
    name = f"{host_port.protocol}_{host_port.number}"
    return f"{name}_at_{host_port.host_ip}" if host_port.host_ip else name
