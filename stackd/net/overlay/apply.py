"""Applies overlay plans to the kernel and reads its state back. Each network is a bridge in its own named namespace.

The namespace separates the bridge from the host's routes and firewall, and lets subnets overlap. Inspect a network with
`nsenter --net=/run/stackd/networks/OWNER/NETWORK`.
"""

from __future__ import annotations

import errno
import hashlib
import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from ipaddress import ip_interface
from pathlib import Path
from typing import assert_never

from stackd.base.ids import NetworkId
from stackd.net.kernel import namespaces
from stackd.net.kernel.vxlan import Forwarding, Reach
from stackd.net.overlay import wireguard
from stackd.net.overlay.endpoint import Endpoint
from stackd.net.overlay.plan import (
    TUNNEL,
    AddNetwork,
    AddTunnel,
    Bridge,
    Configure,
    Connect,
    Found,
    Join,
    Operation,
    Plug,
    RemoveNetwork,
    RemovePort,
)
from stackd.net.overlay.tunnel import PORT, USUAL_MTU, Tunnel, hardware_address, inner_mtu

NAMESPACES = Path("/run/stackd/networks")
"""Directory of the networks' namespaces. The data directory is unsuitable: it may be deleted while they exist, and survives
reboots.
"""

_OWNER = "owner"
"""Name of the file that holds the path of the owning data directory."""

_BRIDGE = "bridge"

_TRIAL_VNI = (1 << 24) - 1
"""VXLAN ID for probing kernel support. It is the last one that a network would be assigned."""


class Kernel:
    """The kernel state of the overlay networks of the data directory `owner`. Not thread-safe."""

    def __init__(self, owner: Path) -> None:
        self._owner = owner
        self.place = NAMESPACES / hashlib.sha256(os.fsencode(owner)).hexdigest()[:12]
        self.outer_mtu, self.version = USUAL_MTU, 4
        """The path MTU and IP version between hosts. Interface MTUs leave room for the encapsulation."""
        self.encrypted: frozenset[NetworkId] = frozenset()
        """The encrypted networks, whose MTU must also leave room for WireGuard."""
        self.has_tunnels = False
        """True if the kernel supports VXLAN, so that networks can span nodes. Set by `check_support`."""
        self._sockets: dict[NetworkId, Forwarding] = {}

    def close(self) -> None:
        """Close the netlink sockets and leave the kernel state unchanged."""
        for netlink in self._sockets.values():
            netlink.close()
        self._sockets.clear()

    def try_out(self) -> None:
        """Check that this host supports overlay networks. Raises OSError or NftFailed if it doesn't."""
        probe = self.place / "probe"
        try:
            namespaces.make(probe)
            endpoint = Endpoint(str(probe))
            try:
                endpoint.balance({"192.0.2.1": (), "192.0.2.2": ("192.0.2.3", "192.0.2.4"), "2001:db8::1": ("2001:db8::2",)})
                self.has_tunnels = _takes_tunnels(endpoint.descriptor)
            finally:
                endpoint.close()
        finally:
            namespaces.remove(probe)
            if os.listdir(self.place) in ([], [_OWNER]):
                _remove_place(self.place)

    def look(self, endpoints: Mapping[str, Endpoint]) -> Found:
        """Read all networks, and the interfaces of these endpoints, from the kernel."""
        names = os.listdir(self.place) if self.place.is_dir() else []
        return Found(
            networks={NetworkId(name): self._bridge(NetworkId(name)) for name in sorted(names) if name != _OWNER},
            interfaces={
                (name, interface): found
                for name, endpoint in endpoints.items()
                for interface, found in endpoint.interfaces().items()
            },
        )

    def has(self, network: NetworkId) -> bool:
        """Return True if the network existed when it was last used. Asking the kernel would take time proportional to its
        tasks.
        """
        return network in self._sockets

    def carry_out(self, operation: Operation, endpoints: Mapping[str, Endpoint]) -> None:
        """Apply one planned operation to the kernel. Raises OSError."""
        match operation:
            case AddNetwork(network=network):
                self._add(network)
            case RemoveNetwork(network=network):
                self._remove(network)
            case RemovePort(network=network, port=port):
                self._inside(network).delete(port)
            case Join(network=network, port=port):
                inside = self._inside(network)
                inside.join(inside.index(port), inside.index(_BRIDGE))
            case AddTunnel(network=network, tunnel=tunnel):
                self._add_tunnel(network, tunnel)
            case Connect(plug=plug):
                self._connect(plug, endpoints[plug.endpoint])
            case Configure(plug=plug):
                endpoints[plug.endpoint].configure(operation)
            case unknown:
                assert_never(unknown)

    def reach(self, network: NetworkId) -> Reach:
        """Return the forwarding entries of a network's VXLAN device. Raises OSError if the device doesn't exist."""
        inside = self._inside(network)
        return inside.reach(inside.index(TUNNEL))

    def change_reach(self, network: NetworkId, before: Reach, after: Reach) -> int:
        """Change a network's VXLAN entries from `before` to `after`. Return the number added or replaced. Raises OSError."""
        inside = self._inside(network)
        return inside.change_reach(inside.index(TUNNEL), before, after)

    def _bridge(self, network: NetworkId) -> Bridge:
        if not namespaces.is_namespace(self.place / network):
            return Bridge()
        links = self._inside(network).links()
        bridge = next((link for link in links if link.name == _BRIDGE), None)
        if bridge is None:
            return Bridge(ports={link.name: False for link in links if link.name != "lo"})
        ports = {link.name: link.is_up and link.master == bridge.index for link in links if link.name not in ("lo", _BRIDGE)}
        return Bridge(is_up=bridge.is_up, ports=ports)

    def _add(self, network: NetworkId) -> None:
        self.place.mkdir(mode=0o700, parents=True, exist_ok=True)
        (self.place / _OWNER).write_text(str(self._owner))
        if not namespaces.is_namespace(self.place / network):
            self._forget(network)
            namespaces.make(self.place / network)
        inside = self._inside(network)
        try:
            index = inside.add_bridge(_BRIDGE, hardware_address(network.encode()))
        except FileExistsError:
            index = inside.index(_BRIDGE)
        inside.set_up(index)

    def _add_tunnel(self, network: NetworkId, tunnel: Tunnel) -> None:
        inside = self._inside(network)
        inside.delete(TUNNEL)
        namespace = os.open(self.place / network, os.O_RDONLY)
        try:
            with Forwarding() as host:
                host.add_tunnel(TUNNEL, tunnel.vni, PORT, namespace, mtu=self._mtu(network), is_v6=tunnel.version == 6)
        finally:
            os.close(namespace)
        inside.join(inside.index(TUNNEL), inside.index(_BRIDGE))

    def _remove(self, network: NetworkId) -> None:
        """Remove a network by deleting its namespace.

        The kernel removes the interfaces in the background; deleting them individually would take 10 ms each. The VXLAN device
        is deleted first, to free its ID at once.
        """
        if namespaces.is_namespace(self.place / network):
            self._inside(network).delete(TUNNEL)
        self._forget(network)
        namespaces.remove(self.place / network)
        if os.listdir(self.place) == [_OWNER]:
            _remove_place(self.place)

    def _connect(self, plug: Plug, endpoint: Endpoint) -> None:
        """Create an endpoint's veth pair. Leftovers with the same names are rare, so they are removed only after a conflict."""
        try:
            self._add_pair(plug, endpoint)
        except FileExistsError:
            self._inside(plug.network).delete(plug.endpoint)
            endpoint.remove(plug.interface)
            self._add_pair(plug, endpoint)

    def _add_pair(self, plug: Plug, endpoint: Endpoint) -> None:
        inside = self._inside(plug.network)
        address = hardware_address(ip_interface(plug.addresses[0]).packed)
        bridge = inside.index(_BRIDGE)
        inside.add_veth(plug.endpoint, bridge, plug.interface, endpoint.descriptor, address, mtu=self._mtu(plug.network))

    def resize(self, network: NetworkId, endpoints: Mapping[str, Endpoint], plugs: Iterable[Plug]) -> None:
        """Set the MTU of all interfaces on a network to match the current path MTU. Raises OSError."""
        inside, mtu = self._inside(network), self._mtu(network)
        for link in inside.links():
            if link.name != "lo":
                inside.set_mtu(link.index, mtu)
        for plug in plugs:
            if plug.network == network and plug.endpoint in endpoints:
                endpoints[plug.endpoint].resize(plug.interface, mtu)

    def _mtu(self, network: NetworkId) -> int:
        if network in self.encrypted:
            return inner_mtu(min(wireguard.MTU, self.outer_mtu - wireguard.OVERHEAD), 6)
        return inner_mtu(self.outer_mtu, self.version)

    def _inside(self, network: NetworkId) -> Forwarding:
        if network not in self._sockets:
            self._sockets[network] = Forwarding.inside(str(self.place / network))
        return self._sockets[network]

    def _forget(self, network: NetworkId) -> None:
        if netlink := self._sockets.pop(network, None):
            netlink.close()


def _takes_tunnels(namespace: int) -> bool:
    """Return True if a VXLAN device can be created on this host."""
    try:
        with Forwarding() as host:
            host.add_tunnel(TUNNEL, _TRIAL_VNI, PORT, namespace, mtu=USUAL_MTU)
    except FileExistsError:
        return True  # another daemon is running the same probe
    except OSError:
        return False
    return True


def remove_orphans() -> None:
    """Remove the networks of deleted data directories, since no daemon is left to do so.

    Errors are ignored: either another daemon is creating or removing them, or the next daemon retries.
    """
    for place in NAMESPACES.iterdir() if NAMESPACES.is_dir() else ():
        with suppress(OSError):
            if Path((place / _OWNER).read_text()).is_dir():
                continue
            for path in place.iterdir():
                if path.name != _OWNER:
                    namespaces.remove(path)
            _remove_place(place)


def _remove_place(place: Path) -> None:
    (place / _OWNER).unlink(missing_ok=True)
    try:
        place.rmdir()
    except OSError as error:
        if error.errno != errno.ENOTEMPTY:  # a network has just been created in the directory
            raise
