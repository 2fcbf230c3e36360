"""The nftables filter in the host's network namespace that keeps other hosts from injecting traffic into a daemon's encrypted
networks or its Docker containers.

A VXLAN socket listens on all interfaces, so packets with an encrypted network's ID are dropped unless WireGuard delivered them.
In a cluster that encrypts everything, that goes for all IDs, and for outgoing packets too.
A host on the same LAN can route packets to a container's address, so only replies and connections to published ports are
forwarded to it. Tasks run without Docker have the same rules in their bridge's table (`ports.rules`).
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from stackd.engine.state.values.tunnel_stage import TUNNEL_ADDRESSES, TunnelStage
from stackd.net.constants import MIRROR_PORT_RANGE, vxlan_port
from stackd.net.desired_state import DesiredNetworks
from stackd.net.kernel.filter_table import NO_FILTER, Filter, FilterTable, render_table
from stackd.net.kernel.netlink import Netlink
from stackd.net.kernel.nftables import NftFailed
from stackd.net.overlay.endpoint import GATEWAY_INTERFACE
from stackd.net.overlay.tunnel import tunnel_of

log = logging.getLogger(__name__)

_PREFIX = "inet stackd_filter_"


class HostFilter:
    """Host firewall rules that drop unencrypted VXLAN packets for encrypted networks, and direct connections from other hosts
    to containers.

    `directory` holds this daemon's network namespaces, and gives the nftables table its name. Not thread-safe. Errors are
    logged; `repair` retries.
    """

    def __init__(self, directory: Path, wireguard_device: str) -> None:
        self._directory = directory
        self._device = wireguard_device
        self._table = FilterTable(_PREFIX + directory.name)
        self._vnis: frozenset[int] = frozenset()
        self._stage = TunnelStage.OFF
        self.is_loaded = False
        """True if the last `load` has succeeded."""
        self._containers: dict[str, tuple[str, ...]] = {}
        self._bridges: dict[str, str] = {}
        """The name of the Docker bridge that has each gateway address."""
        self._last_error = ""

    def set_networks(self, desired: DesiredNetworks, stage: TunnelStage) -> None:
        """Record the VXLAN IDs of the encrypted networks that span nodes, and how far the cluster is in encrypting everything,
        so that the next `load` of the firewall rules drops the packets that should have been encrypted.
        """
        self._stage = stage
        self._vnis = frozenset(one.vni for one in desired.values() if one.encrypted and tunnel_of(one))

    def add_container(self, name: str, namespace: str, gateway: str) -> None:
        """Record a container's IP addresses, so that the next `load` of the firewall rules blocks direct connections to them
        from other hosts. `gateway` is the address of the container's Docker bridge. Raises OSError.
        """
        if gateway not in self._bridges:
            with Netlink() as host:
                indexes = {index for index, address in host.addresses() if str(address.ip) == gateway}
                self._bridges.update((gateway, link.name) for link in host.links() if link.index in indexes)
        with Netlink.inside(namespace) as inner:
            indexes = {link.index for link in inner.links() if link.name == GATEWAY_INTERFACE}
            found = [address.ip for index, address in inner.addresses() if index in indexes]
        self._containers[name] = tuple(str(address) for address in found if not address.is_link_local)

    def remove_container(self, name: str) -> None:
        """Forget a container's addresses, if they were recorded."""
        self._containers.pop(name, None)

    def load(self) -> None:
        """Load the host's nftables rules that protect the recorded encrypted networks and containers. This costs nothing if
        they are unchanged.
        """
        addresses = [address for own in self._containers.values() for address in own]
        try:
            self._table.load(build_filter(self._device, self._vnis, addresses, self._bridges.values(), self._stage))
            self.is_loaded = True
        except (OSError, NftFailed) as error:
            self.is_loaded = False
            self._log_error(error)

    def repair(self) -> list[str]:
        """Restore the host's nftables rules that protect encrypted networks and containers if another program has changed them.
        Return a description of each repair.
        """
        self.load()
        try:
            return ["packet filter of encrypted networks and containers"] if self._table.repair() else []
        except (OSError, NftFailed) as error:
            self._log_error(error)
            return []

    def remove_orphans(self) -> None:
        """Delete the nftables filter tables of other stackd daemons on this host that no longer have any overlay networks.
        After an error, the next daemon to start retries.
        """
        with suppress(NftFailed):
            for line in self._table.run("list tables").splitlines():
                _, is_ours, name = line.partition(_PREFIX)
                if is_ours and name != self._directory.name and not self._directory.with_name(name).exists():
                    self._table.run(render_table(_PREFIX + name, NO_FILTER))

    def close(self) -> None:
        """Close the sockets and leave the filter in place."""
        self._table.close()

    def _log_error(self, error: Exception) -> None:
        if self._last_error != str(error):
            self._last_error = str(error)
            log.warning("failed to load the packet filter, other hosts may reach tasks directly: error=%s", error)


def build_filter(
    device: str,
    vnis: Collection[int],
    containers: Collection[str],
    bridges: Collection[str],
    stage: TunnelStage = TunnelStage.OFF,
) -> Filter:
    """Return the nftables rules that accept VXLAN packets with the IDs `vnis` only from the WireGuard `device`, and that block
    direct connections from other hosts to the addresses of `containers` on Docker's `bridges`.
    """
    encrypted = _render_tunnel(device, vnis, stage)
    if not containers:
        return Filter(encrypted)
    local = "".join(f'        iifname "{bridge}" accept\n' for bridge in sorted(set(bridges)))
    definitions = f"""\
{encrypted}\
    set containers4 {{ type ipv4_addr; }}
    set containers6 {{ type ipv6_addr; }}
    chain to_container {{
        ct state established,related accept
{local}\
        ct original ip daddr 127.0.0.0/8 drop
        ct status dnat accept
        drop
    }}
    chain forward {{
        type filter hook forward priority filter
        ip daddr @containers4 goto to_container
        ip6 daddr @containers6 goto to_container
    }}
"""
    v6 = frozenset(address for address in containers if ":" in address)
    return Filter(definitions, {"containers4": frozenset(containers) - v6, "containers6": v6})


def _render_tunnel(device: str, vnis: Collection[int], stage: TunnelStage) -> str:
    """Return the nftables chains that keep encrypted traffic inside the WireGuard `device`, and tasks out of it."""
    if not vnis and stage is TunnelStage.OFF:
        return ""
    chains = f"""\
    chain into_tunnel {{
        type filter hook forward priority filter
        oifname "{device}" drop
    }}
"""
    if stage is not TunnelStage.OFF:
        chains += _render_untracked(device)
    if stage is TunnelStage.ON:
        return chains + _render_no_clear_text(device)
    if vnis:
        return chains + _render_encrypted(device, vnis)
    return chains


def _render_untracked(device: str) -> str:
    """Return the nftables chains that spare VXLAN packets inside the WireGuard `device` the cost of conntrack and NAT."""
    return f"""\
    chain untracked_input {{
        type filter hook prerouting priority raw
        iifname "{device}" udp dport {vxlan_port()} notrack
    }}
    chain untracked_output {{
        type filter hook output priority raw
        oifname "{device}" udp dport {vxlan_port()} notrack
    }}
"""


def _render_no_clear_text(device: str) -> str:
    """Return the nftables chains that drop every VXLAN packet that arrives or leaves outside the WireGuard `device`.

    The links of mirrors must use the device too, and only the kernel may: `skuid` matches just the sockets of processes.
    """
    return f"""\
    chain input {{
        type filter hook input priority filter
        udp dport {vxlan_port()} iifname != "{device}" drop
        ip daddr {TUNNEL_ADDRESSES} tcp dport {MIRROR_PORT_RANGE} iifname != "{device}" drop
    }}
    chain output {{
        type filter hook output priority filter
        udp dport {vxlan_port()} oifname != "{device}" drop
        ip daddr {TUNNEL_ADDRESSES} tcp dport {MIRROR_PORT_RANGE} meta skuid >= 0 drop
        ip daddr {TUNNEL_ADDRESSES} tcp sport {MIRROR_PORT_RANGE} meta skuid >= 0 drop
    }}
"""


def _render_encrypted(device: str, vnis: Collection[int]) -> str:
    """Return the nftables chains that drop VXLAN packets with the IDs `vnis` unless they arrive through the WireGuard `device`.

    The VXLAN ID is 12 bytes into the UDP datagram (RFC 7348, section 5). A first fragment that is too short to have an ID is
    dropped too.
    """
    return f"""\
    chain unencrypted {{
        @th,96,24 != {{ {", ".join(map(str, sorted(vnis)))} }} accept
        drop
    }}
    chain input {{
        type filter hook input priority filter
        udp dport {vxlan_port()} iifname != "{device}" goto unencrypted
    }}
"""
