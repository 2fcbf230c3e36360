"""Ports of this host that somebody else has, and whose new clients go to another port of it all the same.

A table of our own, replaced as a whole in one transaction, with chains that come before those of a Docker engine. Connections
that are there already stay where they are.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable
from dataclasses import dataclass

from stackd.net.kernel.nftables import Nft, NftFailed, open_nft
from stackd.net.ports.rules import ANY_ADDRESS, Place


@dataclass(frozen=True, slots=True)
class Detour:
    """From a port to the one at which we listen."""

    place: Place
    port: int


class Detours:
    """One table. Safe to call from any thread."""

    def __init__(self, table: str) -> None:
        self._table = table
        self._nft: Nft | None = None
        self._lock = threading.Lock()

    @property
    def is_possible(self) -> bool:
        """Whether this host can have rules."""
        with self._lock:
            self._nft = self._nft or open_nft()
            return self._nft is not None

    def load(self, detours: Iterable[Detour]) -> None:
        """Have exactly these. Raises NftFailed."""
        wanted = tuple(dict.fromkeys(detours))
        with self._lock:
            self._nft = self._nft or open_nft()
            if self._nft is not None:
                self._nft.run(table(self._table, wanted) if wanted else drop_table(self._table))
            elif wanted:
                raise NftFailed("neither libnftables nor the nft command is installed")


def table(name: str, detours: Iterable[Detour]) -> str:
    """The whole table; replaces one that exists."""
    rules = "".join(f"        {_rule(one)}\n" for one in detours)
    return f"""\
{drop_table(name)}\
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


def drop_table(name: str) -> str:
    """Remove everything, also if there is nothing."""
    return f"add table inet {name}\ndelete table inet {name}\n"


def _rule(detour: Detour) -> str:
    protocol, number, host_ip = detour.place
    if host_ip not in ANY_ADDRESS:
        return f"ip daddr {host_ip} {protocol} dport {number} dnat ip to {host_ip}:{detour.port}"
    family = "meta nfproto ipv4 " if host_ip else ""
    return f"{family}fib daddr type local {protocol} dport {number} redirect to :{detour.port}"
