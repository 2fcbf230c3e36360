"""Keeps the forwarding entries of each network's VXLAN device in sync with the tasks on other nodes.

Not thread-safe. Failed changes are retried by the next drift check.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping

from stackd.base.ids import NetworkId
from stackd.net.desired_state import NO_ENCRYPTION, DesiredEncryption, DesiredNetworks
from stackd.net.kernel.vxlan import VxlanEntries
from stackd.net.overlay.apply import OverlayKernel
from stackd.net.overlay.path_mtu import PathMtuCache
from stackd.net.overlay.plan import TUNNEL, AddTunnel, RemovePort
from stackd.net.overlay.tunnel import Tunnel, hosts_of, through_wireguard, tunnel_of, version_of, vxlan_entries_of

log = logging.getLogger(__name__)


class VxlanPeers:
    """Manages the VXLAN devices of one node's overlay networks, and the forwarding entries that tell them which host each
    remote task is on.
    """

    def __init__(self, kernel: OverlayKernel) -> None:
        self._kernel = kernel
        self._desired: DesiredNetworks = {}
        self._paths = PathMtuCache()
        self._hosts: frozenset[str] = frozenset()
        self._applied: dict[NetworkId, VxlanEntries] = {}
        self._errors: dict[NetworkId, str] = {}
        self._tunnel: Mapping[str, str] | None = None
        """Each host's address inside WireGuard, or None while plain networks are sent in clear text."""

    def set_desired(self, desired: DesiredNetworks, encryption: DesiredEncryption = NO_ENCRYPTION) -> None:
        """Store the desired networks and their encryption from the managers."""
        self._desired = desired
        self._kernel.encrypted = frozenset(id for id, network in desired.items() if network.encrypted)
        self._kernel.ipv4_only = frozenset(id for id, network in desired.items() if not network.has_ipv6)
        self._paths.limit = max((network.path_mtu for network in desired.values()), default=0)
        plain = frozenset(host for network in desired.values() if not network.encrypted for host in hosts_of(network))
        peers = encryption.peers if len(encryption.peers) > 1 else ()
        endpoints = {host: host for host in plain} | {peer.host: peer.endpoint for peer in peers}
        self._hosts = frozenset(endpoints.values())
        self._tunnel = None
        if encryption.stage.sends_in_tunnel:
            self._tunnel = {peer.host: peer.tunnel.address for peer in peers if peer.tunnel is not None}

    def measure_mtu(self) -> bool:
        """Measure the path MTU to the other hosts. Return True if it or the encapsulation has changed."""
        before = self._kernel.outer_mtu, self._kernel.version, self._kernel.encrypts_all
        self._kernel.encrypts_all = self._tunnel is not None
        if self._hosts:
            self._kernel.outer_mtu, self._kernel.version = self._paths.path_mtu(self._hosts), version_of(self._hosts)
        return before != (self._kernel.outer_mtu, self._kernel.version, self._kernel.encrypts_all)

    def wanted(self, used: Collection[NetworkId]) -> Mapping[NetworkId, Tunnel]:
        """Return the VXLAN parameters of each overlay network that needs a tunnel: it has tasks both on this node (it is in
        `used`) and on other nodes.
        """
        found = ((id, tunnel_of(network)) for id, network in self._desired.items() if id in used)
        return {id: tunnel for id, tunnel in found if tunnel is not None}

    def sync(self, used: Collection[NetworkId]) -> None:
        """Update the VXLAN forwarding entries for tasks on other nodes, on the networks in `used`. The kernel is assumed to
        still hold the entries that were last written, so external changes aren't detected.
        """
        wanted = self.wanted(used)
        for id in self._applied.keys() - wanted.keys():
            del self._applied[id]
        for id, tunnel in wanted.items():
            entries = self._entries(id, tunnel)
            if self._applied.get(id) == entries:
                continue
            try:
                before = self._applied.pop(id, None) or self._open(id, tunnel)
                self._kernel.update_vxlan_entries(id, before, entries)
                self._applied[id] = entries
                self._errors.pop(id, None)
            except OSError as error:
                self._log_error(id, error)

    def reset(self, id: NetworkId) -> bool:
        """Delete whatever is left of a network's broken VXLAN device, so that the next `sync` recreates it. Return True if this
        daemon had set the device up before.
        """
        self._kernel.apply(RemovePort(id, TUNNEL), {})
        return self._applied.pop(id, None) is not None

    def repair(self) -> list[str]:
        """Restore VXLAN entries that were removed externally, and return a description of each repair."""
        repairs = []
        for id, entries in list(self._applied.items()):
            try:
                present = self._kernel.vxlan_entries(id)
                missing = self._kernel.update_vxlan_entries(id, present, entries) if present != entries else 0
            except OSError as error:
                del self._applied[id]
                self._log_error(id, error)
                continue
            if missing:
                repairs.append(f"{missing} VXLAN entries for remote tasks on network {id}")
        return repairs

    def faults(self, used: Collection[NetworkId]) -> list[str]:
        """Describe the VXLAN forwarding entries for tasks on other nodes that are missing from the kernel, on the networks in
        `used`. Nothing is changed.
        """
        found = []
        for id, tunnel in self.wanted(used).items():
            try:
                present = self._kernel.vxlan_entries(id)
            except OSError:
                continue  # the plan already reports a missing VXLAN device
            wanted = self._entries(id, tunnel)
            missing = len(wanted.hosts.items() - present.hosts.items()) + len(
                wanted.neighbours.items() - present.neighbours.items()
            )
            if missing:
                found.append(f"network {id} is missing {missing} VXLAN entries for tasks on other nodes")
        return found

    def _entries(self, id: NetworkId, tunnel: Tunnel) -> VxlanEntries:
        """Return the forwarding entries that a network should have. Those of an encrypted one lead into WireGuard already."""
        network = self._desired[id]
        entries = vxlan_entries_of(network, tunnel.version)
        if self._tunnel is None or network.encrypted:
            return entries
        return through_wireguard(entries, self._tunnel)

    def _open(self, id: NetworkId, tunnel: Tunnel) -> VxlanEntries:
        """Return the forwarding entries of a network's existing VXLAN device, such as one left by a previous daemon. If there
        is no device, create it and return no entries.
        """
        try:
            return self._kernel.vxlan_entries(id)
        except OSError:
            self._kernel.apply(AddTunnel(id, tunnel), {})
            return VxlanEntries()

    def _log_error(self, id: NetworkId, error: OSError) -> None:
        """Log a VXLAN error, unless it repeats the network's previous error."""
        if self._errors.get(id) != str(error):
            self._errors[id] = str(error)
            log.warning("failed to connect the network to other nodes: network=%s error=%s", id, error)
