"""DNAT of host ports to containers on Docker's bridges, for clients on other machines.

The rules are in our own table, which is replaced atomically. They run before Docker Engine's rules and before `swarm_redirect`.
Nothing else is changed: Docker accepts the forwarded packets and routes the replies. Clients on this host or in other
containers use the relay that holds the port.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import dataclass

from stackd.net.kernel.conntrack import keep_half_closed_connections
from stackd.net.kernel.nftables import NftFailed, OwnedTable
from stackd.net.ports import rules as ports
from stackd.net.ports.rules import HostPort, PortTarget

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class DnatTarget:
    """One container that a host port is forwarded to. `subnet` is the container's subnet."""

    host_port: HostPort
    address: str
    port: int
    subnet: str


class DockerDnat:
    """The nftables table that forwards host ports to Docker containers. Only one thread at a time may call `load`."""

    def __init__(self, table: str) -> None:
        self._name = table
        self._table = OwnedTable(f"ip {table}")
        self._loaded: Sequence[DnatTarget] | None = None

    def load(self, forwards: Sequence[DnatTarget]) -> None:
        """Replace all DNAT rules from host ports to Docker containers with `forwards`. A failure is only logged, because
        clients then reach the containers through the userspace proxy that listens on each port.
        """
        if forwards == self._loaded:
            return  # containers that start or stop together are in one load, and each load waits for the kernel
        try:
            if self._table.is_available:
                self._table.replace(table(self._name, forwards) if forwards else "")
                self._loaded = forwards
            if forwards:
                keep_half_closed_connections()
        except NftFailed as error:
            log.warning(
                "failed to load DNAT rules, containers see this host's address instead of the client's: error=%s", error
            )

    def repair(self) -> bool:
        """Restore the DNAT rules if another program has changed them, and return True in that case. Raises NftFailed."""
        return self._table.repair()


def table(name: str, forwards: Sequence[DnatTarget]) -> str:
    """Return the definition of the nftables table `name`, which forwards connections from other machines on host ports to the
    Docker containers in `forwards`.
    """
    rules = f"""\
table ip {name} {{
{ports.MAPS}\
    chain prerouting {{
        type nat hook prerouting priority dstnat - 5
        iifname "docker*" accept
        iifname "br-*" accept
{ports.LOOKUPS}\
    }}
}}
"""
    for host_port in dict.fromkeys(one.host_port for one in forwards):
        targets = [one for one in forwards if one.host_port == host_port]
        subnets = sorted({one.subnet for one in targets})
        rules += ports.render_port(name, host_port, [PortTarget(one.address, one.port) for one in targets], subnets)
    return rules
