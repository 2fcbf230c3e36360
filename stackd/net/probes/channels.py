"""Sends and receives probe frames through VXLAN devices.

On the wire, a probe looks like any packet of an overlay network, so firewalls treat it alike. Inside, it is an Ethernet frame
of a type of its own, which needs no addresses and no open port. Errors are raised as OSError.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Collection
from contextlib import ExitStack, closing, suppress
from functools import lru_cache
from ipaddress import ip_address

import msgspec

from stackd.base.records import decoder, encode
from stackd.engine.state.values.tunnel_stage import TUNNEL_PATH
from stackd.net.constants import MESH_DEVICE, vxlan_port
from stackd.net.kernel import namespaces
from stackd.net.kernel.vxlan import VxlanEntries, VxlanNetlink
from stackd.net.overlay.tunnel import hardware_address
from stackd.net.probes.paths import ENCRYPTED, OVERLAY
from stackd.net.probes.sizes import LARGEST_SIZE, SizeProbe

_VNIS = {OVERLAY: 0xFFFF5D, ENCRYPTED: 0xFFFF5E, TUNNEL_PATH: 0xFFFF5F}
"""VXLAN IDs of the probes. Real networks get their IDs from 4096 upwards."""

_DEVICE = "probes"

_ETHER_TYPE = 0x88B5
"""An EtherType that IEEE 802 reserves for local use."""

_SIZE_ETHER_TYPE = 0x88B6
"""The other such EtherType. With a socket of their own, large probes can't crowd out the others."""

_LENGTH_BYTES = 1

_FRAME_BYTES = 128
_MAX_FRAMES = 1024
"""Maximum number of probe frames that are read in one round, so that a flood can't hold up the sending."""


_decode_probe = decoder(SizeProbe).decode


class FrameSocket:
    """A packet socket for the probe frames of one path, in the caller's network namespace."""

    def __init__(self, path: str) -> None:
        self._prefix = f"stackd probe {path} "
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)

    def exchange(self, device: str, here: str, hosts: Collection[str]) -> set[str]:
        """Send a probe to each of `hosts` through a device, and return the hosts whose probes have arrived since the last call.

        A frame counts only if it is for the device's own MAC address, as the kernel would discard any other.
        """
        self._socket.bind((device, _ETHER_TYPE))  # the device may have been created again
        heard = set()
        with suppress(OSError):  # nothing is left to read, or the device is down
            for _ in range(_MAX_FRAMES):
                frame, (_, _, kind, *_) = self._socket.recvfrom(_FRAME_BYTES)
                if kind == socket.PACKET_HOST and frame.startswith(self._prefix.encode()):
                    heard.add(frame[len(self._prefix) :].decode(errors="replace"))
        for host in hosts:
            with suppress(OSError):  # the receiver reports it
                self._socket.sendto(f"{self._prefix}{here}".encode(), (device, _ETHER_TYPE, 0, 0, _mac(host)))
        return heard

    def close(self) -> None:
        self._socket.close()


class SizeSocket:
    """A packet socket for size probes, in the caller's network namespace. A frame has a length, a probe, and padding."""

    def __init__(self, device: str) -> None:
        self._device = device
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)

    def receive(self) -> list[SizeProbe]:
        """Return the probes that have arrived since the last call."""
        self._socket.bind((self._device, _SIZE_ETHER_TYPE))
        probes = []
        with suppress(OSError):  # nothing is left to read
            for _ in range(_MAX_FRAMES):
                frame, (_, _, kind, *_) = self._socket.recvfrom(_FRAME_BYTES)
                if kind != socket.PACKET_HOST:
                    continue
                length = int.from_bytes(frame[:_LENGTH_BYTES])
                with suppress(ValueError, msgspec.DecodeError):
                    probes.append(_decode_probe(frame[_LENGTH_BYTES : _LENGTH_BYTES + length]))
        return probes

    def send(self, host: str, probe: SizeProbe, packet_bytes: int) -> None:
        """Send a probe to a host, padded to `packet_bytes`."""
        content = encode(probe)
        frame = len(content).to_bytes(_LENGTH_BYTES) + content
        with suppress(OSError):  # the receiver reports it
            self._socket.sendto(frame.ljust(packet_bytes, b"\0"), (self._device, _SIZE_ETHER_TYPE, 0, 0, _mac(host)))

    def close(self) -> None:
        self._socket.close()


class MeshChannel:
    """Exchanges probes through the routing mesh's own device and forwarding entries."""

    def __init__(self, path: str) -> None:
        self._frames = FrameSocket(path)

    def exchange(self, here: str, hosts: Collection[str]) -> set[str]:
        """Send a probe to each of `hosts`, and return the hosts whose probes have arrived."""
        return self._frames.exchange(MESH_DEVICE, here, hosts)

    def close(self) -> None:
        self._frames.close()


class TunnelChannel:
    """Exchanges the probes of one `path` through a VXLAN device like that of an overlay network.

    The device is in a network namespace that only this object's sockets hold, so it disappears with the daemon. `here` is the
    node's address, and `route` gives the address to which the VXLAN packets for a node are sent.
    """

    def __init__(self, path: str, here: str, route: Callable[[str], str]) -> None:
        self._route = route
        self._entries = VxlanEntries()
        is_v6, mac = ":" in route(here), _mac(here).hex(":")
        with ExitStack() as sockets, VxlanNetlink() as host, namespaces.anonymous() as namespace:
            host.add_tunnel(_DEVICE, _VNIS[path], vxlan_port(), namespace, mtu=LARGEST_SIZE, is_v6=is_v6, IFLA_ADDRESS=mac)
            inside = f"/proc/self/fd/{namespace}"
            self._netlink = sockets.enter_context(VxlanNetlink.inside(inside))
            self._frames = sockets.enter_context(closing(namespaces.inside(inside, lambda: FrameSocket(path))))
            self.sizes = sockets.enter_context(closing(namespaces.inside(inside, lambda: SizeSocket(_DEVICE))))
            self._index = self._netlink.index(_DEVICE)
            self._netlink.set_up(self._index)
            self._sockets = sockets.pop_all()

    def exchange(self, here: str, hosts: Collection[str]) -> set[str]:
        """Send a probe to each of `hosts`, and return the hosts whose probes have arrived."""
        wanted = VxlanEntries({_mac(host): self._route(host) for host in hosts})
        if wanted != self._entries:
            self._netlink.update_entries(self._index, self._entries, wanted)
            self._entries = wanted
        return self._frames.exchange(_DEVICE, here, hosts)

    def close(self) -> None:
        self._sockets.close()


@lru_cache(256)
def _mac(host: str) -> bytes:
    return hardware_address(ip_address(host).packed)
