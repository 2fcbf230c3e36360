"""Ports of this host that somebody else has, and whose new clients go to another port of it all the same.

A table of our own, replaced as a whole in one transaction, with chains that come before those of a Docker engine. Connections
that are there already stay where they are.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from stackd.net.kernel.nftables import OwnedTable
from stackd.net.ports.rules import ANY_ADDRESS, Place


@dataclass(frozen=True, slots=True)
class Detour:
    """From a port to the one at which we listen."""

    place: Place
    port: int


class Detours:
    """One table. Safe to call from any thread."""

    def __init__(self, table: str) -> None:
        self._name = table
        self._table = OwnedTable(f"inet {table}")

    @property
    def is_possible(self) -> bool:
        """Whether this host can have rules."""
        return self._table.is_available

    def load(self, detours: Iterable[Detour]) -> None:
        """Have exactly these. Raises NftFailed."""
        wanted = tuple(dict.fromkeys(detours))
        self._table.replace(table(self._name, wanted) if wanted else "")


def table(name: str, detours: Iterable[Detour]) -> str:
    """The whole table; replaces one that exists."""
    rules = "".join(f"        {_rule(one)}\n" for one in detours)
    return f"""\
table inet {name} {{
    chain prerouting {{
        type nat hook prerouting priority dstnat - 4
{rules}\
    }}
    chain output {{
        type nat hook output priority -104
{rules}\
    }}
}}
"""


def _rule(detour: Detour) -> str:
    protocol, number, host_ip = detour.place
    if host_ip not in ANY_ADDRESS:
        return f"ip daddr {host_ip} {protocol} dport {number} dnat ip to {host_ip}:{detour.port}"
    family = "meta nfproto ipv4 " if host_ip else ""
    return f"{family}fib daddr type local {protocol} dport {number} redirect to :{detour.port}"
