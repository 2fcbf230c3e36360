"""Changes to firewalld's runtime configuration. firewalld's chains end with a reject, so appended rules would have no effect.

Nothing is made permanent and firewalld is never reloaded, because a reload discards the administrator's runtime settings.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from ipaddress import IPv4Network, IPv6Network
from pathlib import Path

from stackd.engine.state.values.tunnel_stage import TUNNEL_ADDRESSES
from stackd.net.constants import MIRROR_PORT_RANGE, MIRROR_PORTS, TUNNEL_NETWORK, vxlan_port
from stackd.net.firewall.commands import rich_rule
from stackd.net.firewall.nftables import NftablesTable
from stackd.net.firewall.rules import Hook, Packet
from stackd.net.kernel.host_interfaces import HostInterfaces
from stackd.net.kernel.programs import run_program

TABLE = "inet firewalld"

_IP_FORWARD = Path("/proc/sys/net/ipv4/ip_forward")


def configure(table: NftablesTable, host: HostInterfaces, bridges: Sequence[str]) -> bool:
    """Add the runtime settings that stackd's devices and the tasks' `bridges` need to firewalld, whose nftables `table` shows
    what is missing. Return True if any was added. Raises OSError.
    """
    options = [f"--add-interface={name}" for name in _interfaces_to_bind(table, host, bridges)]
    missing = [network for network in _tunnel_networks(host) if not table.mentions(str(network.network_address))]
    options += [f"--add-rich-rule={rich_rule(str(network), vxlan_port(), 'udp')}" for network in missing]
    if TUNNEL_ADDRESSES in _tunnel_networks(host) and not table.mentions(str([MIRROR_PORTS[0], MIRROR_PORTS[-1]])):
        options.append(f"--add-rich-rule={rich_rule(str(TUNNEL_ADDRESSES), MIRROR_PORT_RANGE, 'tcp')}")
    for option in options:
        run_program("firewall-cmd", option)
    return bool(options)


def _tunnel_networks(host: HostInterfaces) -> Iterator[IPv4Network | IPv6Network]:
    """Yield the address ranges that the host uses inside WireGuard."""
    if host.wireguard_devices:
        yield TUNNEL_NETWORK
    if any(map(host.has_ipv4_route, host.wireguard_devices)):
        yield TUNNEL_ADDRESSES


def _interfaces_to_bind(table: NftablesTable, host: HostInterfaces, bridges: Sequence[str]) -> Iterator[str]:
    """Yield the uplinks that must be bound to firewalld's default zone before tasks can send through them.

    An unbound interface is filtered by the default zone already, so binding it opens no port. But the zone forwards only to its
    bound interfaces. On a router, binding would also let its networks reach each other, so that is left to the administrator.
    Docker's bridge needs this only if firewalld was started after Docker, which otherwise gives the bridge a zone of its own.
    """
    if len(host.uplinks) > 1 and _IP_FORWARD.read_text().strip() != "0":
        return
    chains = [chain for chain in table.base_chains if chain.hook is Hook.FORWARD]
    for link in host.uplinks:
        is_blocked = any(chain.drops(Packet(bridge, link.name)) for chain in chains for bridge in bridges)
        if is_blocked and not table.mentions(repr(link.name)):
            yield link.name
