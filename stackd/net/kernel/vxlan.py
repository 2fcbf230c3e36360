"""The rtnetlink messages for a tunnel between hosts (VXLAN), and for what it knows of the other side.

A tunnel learns nothing and asks nobody: for each endpoint elsewhere one entry names its host, and others answer whoever asks
for its hardware address. Formats: linux/if_link.h, linux/neighbour.h; attributes have the numbers that they have there.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from ipaddress import IPv6Address

from stackd.net.kernel.netlink import Netlink, attribute, message, read_attributes

_ERROR = 2
_NEWLINK, _NEWNEIGH, _DELNEIGH, _GETNEIGH = 16, 28, 29, 30
_ACK, _CREATE_NEW, _CREATE_OR_REPLACE = 0x5, 0x605, 0x505
_IFNAME, _MTU, _LINKINFO, _NET_NS_FD = 3, 4, 18, 28
_INFO_KIND, _INFO_DATA = 1, 2
_NESTED = 0x8000
_VXLAN_ID, _VXLAN_TTL, _VXLAN_LEARNING, _VXLAN_PROXY, _VXLAN_PORT, _VXLAN_LOCAL6 = 1, 5, 7, 11, 15, 17
_HOPS = 64
_ANY_LINK = bytes(16)
_DESTINATION, _HARDWARE_ADDRESS = 1, 2
_SELF, _PERMANENT = 0x2, 0x80
_AF_BRIDGE = 7

_AT_ONCE = 100
"""Changes in one message: the kernel's answers to them have to fit into the socket's buffer."""

_RECEIVE_BYTES = 1 << 18


@dataclass(frozen=True, slots=True)
class Reach:
    """What a tunnel knows: the `hosts` behind hardware addresses, and the hardware addresses of `neighbours`."""

    hosts: Mapping[bytes, str] = field(default_factory=dict)
    neighbours: Mapping[str, bytes] = field(default_factory=dict)


class Forwarding(Netlink):
    """A routing socket that knows of tunnels."""

    def add_tunnel(self, name: str, vni: int, port: int, namespace: int, *, mtu: int, is_v6: bool = False) -> None:
        """Make a tunnel between this socket's hosts, whose inner end is in the namespace of the open file `namespace`, still
        down. `is_v6`: the hosts have IPv6 addresses. Raises FileExistsError if there is one of this `vni` at this `port`."""
        data = (
            attribute(_VXLAN_ID, struct.pack("=I", vni))
            + attribute(_VXLAN_PORT, struct.pack("!H", port))
            + attribute(_VXLAN_TTL, bytes([_HOPS]))
            + attribute(_VXLAN_LEARNING, b"\0")
            + attribute(_VXLAN_PROXY, b"\1")
            + (attribute(_VXLAN_LOCAL6, bytes(16)) if is_v6 else b"")
        )
        body = (
            _ANY_LINK
            + attribute(_IFNAME, name.encode() + b"\0")
            + attribute(_MTU, struct.pack("=I", mtu))
            + attribute(_NET_NS_FD, struct.pack("=I", namespace))
            + attribute(_LINKINFO, attribute(_INFO_KIND, b"vxlan\0") + attribute(_INFO_DATA | _NESTED, data))
        )
        self._request(message(_NEWLINK, _CREATE_NEW, body))

    def reach(self, index: int) -> Reach:
        """What the tunnel with this index knows now."""
        hosts: dict[bytes, str] = {}
        neighbours: dict[str, bytes] = {}
        for family in (_AF_BRIDGE, socket.AF_INET, socket.AF_INET6):
            for body in self._dump(_GETNEIGH, struct.pack("=BxxxiHBB", family, 0, 0, 0, 0)):
                _, of, state, flags, _ = struct.unpack_from("=BxxxiHBB", body)
                known = dict(read_attributes(body[12:]))
                if of != index or not state & _PERMANENT or not {_DESTINATION, _HARDWARE_ADDRESS} <= known.keys():
                    continue
                address, hardware = _text(known[_DESTINATION]), known[_HARDWARE_ADDRESS]
                if family != _AF_BRIDGE:
                    neighbours[address] = hardware
                elif flags & _SELF:
                    hosts[hardware] = address
        return Reach(hosts, neighbours)

    def change_reach(self, index: int, before: Reach, after: Reach) -> int:
        """Have a tunnel that knows `before` know `after`; how many entries were added or changed."""
        removed = [_forwarding(_DELNEIGH, _ACK, index, *one) for one in before.hosts.items() if one[0] not in after.hosts]
        removed += [
            _neighbour(_DELNEIGH, _ACK, index, *one) for one in before.neighbours.items() if one[0] not in after.neighbours
        ]
        put = [_forwarding(_NEWNEIGH, _CREATE_OR_REPLACE, index, *one) for one in after.hosts.items() - before.hosts.items()]
        put += [
            _neighbour(_NEWNEIGH, _CREATE_OR_REPLACE, index, *one)
            for one in after.neighbours.items() - before.neighbours.items()
        ]
        changes = removed + put
        for first in range(0, len(changes), _AT_ONCE):
            self._send(changes[first : first + _AT_ONCE])
        return len(put)

    def _send(self, changes: list[bytes]) -> None:
        """Several changes at once. One whose work is done already is fine."""
        self._socket.send(b"".join(changes))
        failed = 0
        for code in self._results(len(changes)):
            failed = failed or (code if code not in (0, errno.ENOENT) else 0)
        if failed:
            raise OSError(failed, os.strerror(failed))

    def _results(self, number: int) -> Iterator[int]:
        while number > 0:
            data = self._socket.recv(_RECEIVE_BYTES)
            at = 0
            while at < len(data):
                length, kind = struct.unpack_from("=IH", data, at)
                if kind == _ERROR:
                    number -= 1
                    yield -struct.unpack_from("=i", data, at + 16)[0]
                at += (length + 3) & ~3


def in_short(address: str) -> str:
    """An address as the kernel's are read back."""
    return _text(_packed(address))


def _packed(address: str) -> bytes:
    return IPv6Address(address).packed if ":" in address else socket.inet_aton(address)


def _text(packed: bytes) -> str:
    """Not by `inet_ntop`: the library of consensus replaces that in the whole process by one that fails."""
    return socket.inet_ntoa(packed) if len(packed) == 4 else str(IPv6Address(packed))


def _forwarding(kind: int, flags: int, index: int, hardware: bytes, host: str) -> bytes:
    return _entry(kind, flags, _AF_BRIDGE, index, _SELF, _packed(host), hardware)


def _neighbour(kind: int, flags: int, index: int, address: str, hardware: bytes) -> bytes:
    packed = _packed(address)
    return _entry(kind, flags, socket.AF_INET if len(packed) == 4 else socket.AF_INET6, index, 0, packed, hardware)


def _entry(kind: int, flags: int, family: int, index: int, more: int, destination: bytes, hardware: bytes) -> bytes:
    header = struct.pack("=BxxxiHBB", family, index, _PERMANENT, more, 0)
    return message(kind, flags, header + attribute(_DESTINATION, destination) + attribute(_HARDWARE_ADDRESS, hardware))
