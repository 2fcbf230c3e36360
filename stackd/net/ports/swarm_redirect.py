"""Redirects new connections from a host port that Docker Swarm still holds to another local port, during a migration.

The rules are in our own table, which is replaced atomically, and run before Docker Engine's. Existing connections aren't
affected.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from stackd.net.kernel.nftables import OwnedTable
from stackd.net.ports.rules import ANY_ADDRESS, HostPort


@dataclass(frozen=True, slots=True)
class PortRedirect:
    """A redirect from a host port that Docker Swarm still holds during a migration to the local `port` on which stackd serves
    it meanwhile.
    """

    host_port: HostPort
    port: int


class SwarmRedirects:
    """The nftables table that redirects new connections from host ports that Docker Swarm still holds to stackd's listeners,
    during a migration from Swarm. Thread-safe.
    """

    def __init__(self, table: str) -> None:
        self._name = table
        self._table = OwnedTable(f"inet {table}")

    @property
    def is_available(self) -> bool:
        """Return True if nftables is installed on this host."""
        return self._table.is_available

    def load(self, redirects: Iterable[PortRedirect]) -> None:
        """Replace all nftables redirects from ports that Docker Swarm holds to stackd's listeners with the given ones. Raises
        NftFailed.
        """
        wanted = tuple(dict.fromkeys(redirects))
        self._table.replace(table(self._name, wanted) if wanted else "")

    def repair(self) -> bool:
        """Restore the redirects if another program has changed them, and return True in that case. Raises NftFailed."""
        return self._table.repair()


def table(name: str, redirects: Iterable[PortRedirect]) -> str:
    """Return the definition of the nftables table `name`, which redirects new connections from host ports to other local
    ports.
    """
    rules = "".join(f"        {_rule(one)}\n" for one in redirects)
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


def _rule(redirect: PortRedirect) -> str:
    protocol, number, host_ip = redirect.host_port
    if host_ip not in ANY_ADDRESS:
        return f"ip daddr {host_ip} {protocol} dport {number} dnat ip to {host_ip}:{redirect.port}"
    family = "meta nfproto ipv4 " if host_ip else ""
    return f"{family}fib daddr type local {protocol} dport {number} redirect to :{redirect.port}"
