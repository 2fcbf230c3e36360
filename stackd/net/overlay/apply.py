"""Networks in the kernel: a named namespace for each, with a bridge in it. Carries plans out, and reads back what there is.

In a namespace of its own a bridge has nothing to do with the host's routes and packet filters, subnets may be the same as
elsewhere, and `nsenter --net=/run/stackd/networks/OWNER/NETWORK` shows all there is to a network.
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
"""Not in the data directory: that may be removed while networks are there, and outlives the host's going down."""

_OWNER = "owner"
"""The file that names the data directory."""

_BRIDGE = "bridge"

_TRIAL_VNI = (1 << 24) - 1
"""The last id that a network would get."""


class Kernel:
    """The networks of one data directory, `owner`. Not for use by two threads at once."""

    def __init__(self, owner: Path) -> None:
        self._owner = owner
        self.place = NAMESPACES / hashlib.sha256(os.fsencode(owner)).hexdigest()[:12]
        self.outer_mtu, self.version = USUAL_MTU, 4
        """The largest packet between the hosts, and their IP version: interfaces leave room for what carries theirs."""
        self.encrypted: frozenset[NetworkId] = frozenset()
        """The networks in which there has to be room for encryption as well."""
        self.has_tunnels = False
        """Whether networks can lead to other nodes; known once `try_out` has returned."""
        self._sockets: dict[NetworkId, Forwarding] = {}

    def close(self) -> None:
        """Let go; everything stays as it is."""
        for netlink in self._sockets.values():
            netlink.close()
        self._sockets.clear()

    def try_out(self) -> None:
        """Raises OSError or NftFailed if this host lacks what networks take."""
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
        """All networks, and the interfaces of these endpoints."""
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
        """Whether the network was there when it was last used. To look at it takes as long as it has tasks."""
        return network in self._sockets

    def carry_out(self, operation: Operation, endpoints: Mapping[str, Endpoint]) -> None:
        """Raises OSError."""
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
        """What the network's tunnel knows of other nodes. Raises OSError if there is none."""
        inside = self._inside(network)
        return inside.reach(inside.index(TUNNEL))

    def change_reach(self, network: NetworkId, before: Reach, after: Reach) -> int:
        """Have a tunnel that knows `before` know `after`; how many entries it lacked. Raises OSError."""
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
        """The kernel takes down what is in it, in the background: one by one each interface would take 10 ms. The tunnel goes
        first: as long as it is there nobody else can have its id."""
        if namespaces.is_namespace(self.place / network):
            self._inside(network).delete(TUNNEL)
        self._forget(network)
        namespaces.remove(self.place / network)
        if os.listdir(self.place) == [_OWNER]:
            _remove_place(self.place)

    def _connect(self, plug: Plug, endpoint: Endpoint) -> None:
        """Mostly there is nothing of these names yet, so nobody looks first."""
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
        """Have all interfaces of a network take the largest packets that get through now. Raises OSError."""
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
    """Whether the kernel knows VXLAN, and lets us have it."""
    try:
        with Forwarding() as host:
            host.add_tunnel(TUNNEL, _TRIAL_VNI, PORT, namespace, mtu=USUAL_MTU)
    except FileExistsError:
        return True  # another daemon is just trying, too
    except OSError:
        return False
    return True


def remove_orphans() -> None:
    """Remove the networks of data directories that are gone: nobody is left who would. Where that fails another daemon is just
    making or removing them, or the next one tries again."""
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
        if error.errno != errno.ENOTEMPTY:  # somebody has just made one again
            raise
