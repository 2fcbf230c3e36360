"""Applies overlay plans to the kernel and reads its state back. Each network is a bridge in its own named namespace.

The namespace separates the bridge from the host's routes and firewall, and lets subnets overlap. Inspect a network with
`nsenter --net=/run/stackd/networks/OWNER/NETWORK`.
"""

from __future__ import annotations

import errno
import hashlib
import os
from collections.abc import Iterable, Mapping
from contextlib import closing, suppress
from functools import partial
from ipaddress import ip_interface
from pathlib import Path
from typing import assert_never

from stackd.base.ids import NetworkId
from stackd.net.constants import vxlan_port
from stackd.net.kernel import namespaces
from stackd.net.kernel.host_interfaces import DEFAULT_MTU
from stackd.net.kernel.link_cache import LinkCache
from stackd.net.kernel.vxlan import VxlanEntries, VxlanNetlink
from stackd.net.overlay import wireguard
from stackd.net.overlay.endpoint import OverlayEndpoint
from stackd.net.overlay.plan import (
    TUNNEL,
    AddNetwork,
    AddTunnel,
    AddVeth,
    BridgeState,
    ConfigureInterface,
    JoinBridge,
    ObservedState,
    Operation,
    RemoveNetwork,
    RemovePort,
    Veth,
)
from stackd.net.overlay.task_rules import Ruleset, TaskRules
from stackd.net.overlay.tunnel import Tunnel, hardware_address, inner_mtu

NAMESPACES = Path("/run/stackd/networks")
"""Directory in which the overlay networks' namespaces are mounted. The daemon's data directory is unsuitable: it may be deleted
while the namespaces exist, and it survives reboots.
"""

_OWNER = "owner"
"""Name of the file that records which daemon created the overlay network namespaces next to it, as the path of that daemon's
data directory.
"""

_BRIDGE = "bridge"

_PROBE_VNI = (1 << 24) - 1
"""VXLAN ID of the temporary device that tests whether the kernel supports VXLAN. It is the last ID that a real network would be
assigned.
"""


class OverlayKernel:
    """Reads and changes the namespaces, bridges and VXLAN devices that make up one daemon's overlay networks. `owner` is that
    daemon's data directory. Not thread-safe.
    """

    def __init__(self, owner: Path) -> None:
        self._owner = owner
        self.directory = NAMESPACES / hashlib.sha256(os.fsencode(owner)).hexdigest()[:12]
        self.outer_mtu, self.version = DEFAULT_MTU, 4
        """The path MTU and IP version between hosts. Interface MTUs leave room for the encapsulation."""
        self.encrypted: frozenset[NetworkId] = frozenset()
        """The encrypted networks, whose MTU must also leave room for WireGuard."""
        self.ipv4_only: frozenset[NetworkId] = frozenset()
        """The networks that are known to have no IPv6 subnet, so that their MTU may be below the minimum of IPv6."""
        self.encrypts_all = False
        """True if the other networks go through WireGuard too."""
        self.has_tunnels = False
        """True if the kernel supports VXLAN, so that networks can span nodes. Set by `check_support`."""
        self._sockets: dict[NetworkId, VxlanNetlink] = {}
        self._bridges: dict[NetworkId, LinkCache[BridgeState]] = {}

    def close(self) -> None:
        """Close the netlink sockets and leave the kernel state unchanged."""
        for network in {*self._sockets, *self._bridges}:
            self._close_netlink(network)

    def check_support(self) -> None:
        """Check that this host supports overlay networks. Raises OSError or NftFailed if it doesn't."""
        probe = self.directory / "probe"
        try:
            namespaces.make(probe)
            with closing(OverlayEndpoint(str(probe))) as endpoint, closing(TaskRules(endpoint.path)) as rules:
                rules.load(Ruleset({"192.0.2.1": (), "192.0.2.2": ("192.0.2.3", "192.0.2.4"), "2001:db8::1": ("2001:db8::2",)}))
                self.has_tunnels = _supports_vxlan(endpoint.descriptor)
        finally:
            namespaces.remove(probe)
            if os.listdir(self.directory) in ([], [_OWNER]):
                _remove_directory(self.directory)

    def observe(self, endpoints: Mapping[str, OverlayEndpoint]) -> ObservedState:
        """Read from the kernel the current state of all overlay networks' bridges, and of the interfaces in the given tasks'
        network namespaces (`endpoints`).
        """
        names = os.listdir(self.directory) if self.directory.is_dir() else []
        return ObservedState(
            networks={NetworkId(name): self._bridge(NetworkId(name)) for name in sorted(names) if name != _OWNER},
            interfaces={
                (name, interface): found
                for name, endpoint in endpoints.items()
                for interface, found in endpoint.interfaces().items()
            },
        )

    def has(self, network: NetworkId) -> bool:
        """Return True if the overlay network existed in the kernel when it was last used. The answer is cached, because asking
        the kernel would take time proportional to the number of tasks on the network.
        """
        return network in self._sockets

    def apply(self, operation: Operation, endpoints: Mapping[str, OverlayEndpoint]) -> None:
        """Make one change to the overlay networks in the kernel, such as creating a bridge or connecting a task. `endpoints`
        are the tasks' network namespaces, by name. Raises OSError.
        """
        match operation:
            case AddNetwork(network=network):
                self._add(network)
            case RemoveNetwork(network=network):
                self._remove(network)
            case RemovePort(network=network, port=port):
                self._netlink(network).delete(port)
            case JoinBridge(network=network, port=port):
                inside = self._netlink(network)
                inside.join(inside.index(port), inside.index(_BRIDGE))
            case AddTunnel(network=network, tunnel=tunnel):
                self._add_tunnel(network, tunnel)
            case AddVeth(veth=veth):
                self._connect(veth, endpoints[veth.endpoint])
            case ConfigureInterface(veth=veth):
                endpoints[veth.endpoint].configure(operation)
            case unknown:
                assert_never(unknown)

    def vxlan_entries(self, network: NetworkId) -> VxlanEntries:
        """Return the forwarding entries of a network's VXLAN device. Raises OSError if the device doesn't exist."""
        inside = self._netlink(network)
        return inside.entries(inside.index(TUNNEL))

    def update_vxlan_entries(self, network: NetworkId, before: VxlanEntries, after: VxlanEntries) -> int:
        """Change the forwarding entries for remote tasks on a network's VXLAN device from `before` to `after`. Return the
        number added or replaced. Raises OSError.
        """
        inside = self._netlink(network)
        return inside.update_entries(inside.index(TUNNEL), before, after)

    def _bridge(self, network: NetworkId) -> BridgeState:
        path = self.directory / network
        if not namespaces.is_namespace(path):
            return BridgeState()
        if network not in self._bridges:
            self._bridges[network] = LinkCache(partial(self._read_bridge, network), str(path))
        return self._bridges[network].get()

    def _read_bridge(self, network: NetworkId) -> BridgeState:
        links = self._netlink(network).links()
        bridge = next((link for link in links if link.name == _BRIDGE), None)
        if bridge is None:
            return BridgeState(ports={link.name: False for link in links if link.name != "lo"})
        ports = {link.name: link.is_up and link.master == bridge.index for link in links if link.name not in ("lo", _BRIDGE)}
        return BridgeState(is_up=bridge.is_up, ports=ports)

    def _add(self, network: NetworkId) -> None:
        self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        (self.directory / _OWNER).write_text(str(self._owner))
        if not namespaces.is_namespace(self.directory / network):
            self._close_netlink(network)
            namespaces.make(self.directory / network)
            namespaces.inside(str(self.directory / network), _skip_bridge_netfilter)
        inside = self._netlink(network)
        try:
            index = inside.add_bridge(_BRIDGE, hardware_address(network.encode()))
        except FileExistsError:
            index = inside.index(_BRIDGE)
        inside.set_up(index)

    def _add_tunnel(self, network: NetworkId, tunnel: Tunnel) -> None:
        inside = self._netlink(network)
        inside.delete(TUNNEL)
        namespace = os.open(self.directory / network, os.O_RDONLY)
        try:
            with VxlanNetlink() as host:
                host.add_tunnel(TUNNEL, tunnel.vni, vxlan_port(), namespace, mtu=self._mtu(network), is_v6=tunnel.version == 6)
        finally:
            os.close(namespace)
        inside.join(inside.index(TUNNEL), inside.index(_BRIDGE))

    def _remove(self, network: NetworkId) -> None:
        """Remove a network by deleting its namespace.

        The kernel removes the interfaces in the background; deleting them individually would take 10 ms each. The VXLAN device
        is deleted first, to free its ID at once.
        """
        if namespaces.is_namespace(self.directory / network):
            self._netlink(network).delete(TUNNEL)
        self._close_netlink(network)
        namespaces.remove(self.directory / network)
        if os.listdir(self.directory) == [_OWNER]:
            _remove_directory(self.directory)

    def _connect(self, veth: Veth, endpoint: OverlayEndpoint) -> None:
        """Create the veth pair that connects a task to an overlay network's bridge. Leftover interfaces with the same names are
        rare, so they are removed only after a conflict.
        """
        try:
            self._add_veth(veth, endpoint)
        except FileExistsError:
            self._netlink(veth.network).delete(veth.endpoint)
            endpoint.remove(veth.interface)
            self._add_veth(veth, endpoint)

    def _add_veth(self, veth: Veth, endpoint: OverlayEndpoint) -> None:
        inside = self._netlink(veth.network)
        address = hardware_address(ip_interface(veth.addresses[0]).packed)
        bridge = inside.index(_BRIDGE)
        inside.add_veth(veth.endpoint, bridge, veth.interface, endpoint.descriptor, address, mtu=self._mtu(veth.network))

    def update_mtu(self, network: NetworkId, endpoints: Mapping[str, OverlayEndpoint], veths: Iterable[Veth]) -> None:
        """Set the MTU of all interfaces on a network to match the current path MTU. Raises OSError."""
        inside, mtu = self._netlink(network), self._mtu(network)
        for link in inside.links():
            if link.name != "lo":
                inside.set_mtu(link.index, mtu)
        for veth in veths:
            if veth.network == network and veth.endpoint in endpoints:
                endpoints[veth.endpoint].set_mtu(veth.interface, mtu)

    def _mtu(self, network: NetworkId) -> int:
        has_ipv6 = network not in self.ipv4_only
        if network in self.encrypted:
            return inner_mtu(wireguard.payload_mtu(self.outer_mtu), 6, has_ipv6=has_ipv6)
        if self.encrypts_all:
            return inner_mtu(wireguard.payload_mtu(self.outer_mtu), self.version, has_ipv6=has_ipv6)
        return inner_mtu(self.outer_mtu, self.version, has_ipv6=has_ipv6)

    def _netlink(self, network: NetworkId) -> VxlanNetlink:
        if network not in self._sockets:
            self._sockets[network] = VxlanNetlink.inside(str(self.directory / network))
        return self._sockets[network]

    def _close_netlink(self, network: NetworkId) -> None:
        if netlink := self._sockets.pop(network, None):
            netlink.close()
        if bridge := self._bridges.pop(network, None):
            bridge.close()


def _skip_bridge_netfilter() -> None:
    """Stop br_netfilter from handling each packet in the caller's namespace, which has no rules for it to apply."""
    for name in ("bridge-nf-call-iptables", "bridge-nf-call-ip6tables"):
        with suppress(OSError):  # the module isn't loaded
            Path("/proc/sys/net/bridge", name).write_text("0")


def _supports_vxlan(namespace: int) -> bool:
    """Return True if a VXLAN device can be created on this host."""
    try:
        with VxlanNetlink() as host:
            host.add_tunnel(TUNNEL, _PROBE_VNI, vxlan_port(), namespace, mtu=DEFAULT_MTU)
    except FileExistsError:
        return True  # another daemon is running the same probe
    except OSError:
        return False
    return True


def remove_orphans() -> None:
    """Remove the overlay networks of stackd daemons whose data directory has been deleted, since those daemons can no longer do
    so.

    Errors are ignored: either another daemon is creating or removing the networks, or the next daemon to start retries.
    """
    for directory in NAMESPACES.iterdir() if NAMESPACES.is_dir() else ():
        with suppress(OSError):
            if Path((directory / _OWNER).read_text()).is_dir():
                continue
            for path in directory.iterdir():
                if path.name != _OWNER:
                    namespaces.remove(path)
            _remove_directory(directory)


def _remove_directory(directory: Path) -> None:
    (directory / _OWNER).unlink(missing_ok=True)
    try:
        directory.rmdir()
    except OSError as error:
        if error.errno != errno.ENOTEMPTY:  # a network has just been created in the directory
            raise
