"""The few rtnetlink messages that endpoints need, written out: a request costs about a millisecond and no memory.

One `Netlink` is a socket in one network namespace, the caller's or (`Netlink.inside`) another one, and stays there
whatever thread uses it. Not a general library: what isn't needed isn't here. Errors are OSError with the kernel's errno.
Formats: rtnetlink(7), linux/if_link.h, linux/rtnetlink.h.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from collections.abc import Iterator
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Interface, IPv6Network
from types import TracebackType
from typing import Self

from stackd.net.kernel import namespaces

_ERROR, _DONE = 2, 3
_NEWLINK, _DELLINK, _GETLINK = 16, 17, 18
_NEWADDR, _GETADDR, _NEWROUTE, _GETROUTE = 20, 22, 24, 26
_REQUEST, _ACK, _DUMP, _CREATE_NEW = 0x1, 0x5, 0x301, 0x605
_IFF_UP = 1
_IFLA_ADDRESS, _IFLA_IFNAME, _IFLA_MTU, _IFLA_MASTER = 1, 3, 4, 10
_IFLA_LINKINFO, _IFLA_IFALIAS, _IFLA_NET_NS_FD, _IFLA_EXT_MASK = 18, 20, 28, 29
_IFLA_SENDING_QUEUES, _IFLA_RECEIVING_QUEUES = 31, 32
_SKIP_STATS = 8
_INFO_KIND, _INFO_DATA, _VETH_PEER = 1, 2, 1
_IFA_ADDRESS, _IFA_LOCAL = 1, 2
_IFA_F_NODAD = 2
_RTA_DST, _RTA_OIF, _RTA_GATEWAY, _RTA_PREFSRC = 1, 4, 5, 7
_RT_TABLE_MAIN, _RTPROT_KERNEL, _RTPROT_STATIC, _RTN_UNICAST = 254, 2, 4, 1
_RT_SCOPE_UNIVERSE, _RT_SCOPE_LINK = 0, 253
_NESTED = 0x8000
_TYPE_MASK = 0x3FFF
_RECEIVE_BYTES = 1 << 18


@dataclass(frozen=True, slots=True)
class Link:
    """An interface; `master` is the index of the bridge it belongs to, 0 for none. One that is up is still the same."""

    index: int
    name: str
    master: int = 0
    alias: str = ""
    is_up: bool = field(default=False, compare=False)


class Netlink:
    """A routing socket. Not for use by two threads at once."""

    def __init__(self, protocol: int = socket.NETLINK_ROUTE) -> None:
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol)
        self._socket.bind((0, 0))

    @classmethod
    def inside(cls, namespace: str) -> Self:
        """A socket in the network namespace that the file `namespace` stands for."""
        return namespaces.inside(namespace, cls)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()

    def close(self) -> None:
        self._socket.close()

    def links(self) -> list[Link]:
        """Every interface of the namespace."""
        found = []
        for body in self._dump(_GETLINK, _link_header() + attribute(_IFLA_EXT_MASK, struct.pack("=I", _SKIP_STATS))):
            attributes = dict(read_attributes(body[16:]))
            found.append(
                Link(
                    index=struct.unpack_from("=i", body, 4)[0],
                    name=_text(attributes.get(_IFLA_IFNAME, b"")),
                    master=struct.unpack("=I", attributes[_IFLA_MASTER])[0] if _IFLA_MASTER in attributes else 0,
                    alias=_text(attributes.get(_IFLA_IFALIAS, b"")),
                    is_up=bool(struct.unpack_from("=I", body, 8)[0] & _IFF_UP),
                )
            )
        return found

    def routes(self) -> list[IPv4Network]:
        """The destinations of all IPv4 routes but the default one."""
        found = []
        for body in self._dump(_GETROUTE, struct.pack("=BBBBBBBBI", socket.AF_INET, 0, 0, 0, 0, 0, 0, 0, 0)):
            destination = dict(read_attributes(body[12:])).get(_RTA_DST)
            if destination:
                found.append(IPv4Network((destination, body[1])))
        return found

    def addresses(self) -> list[tuple[int, IPv4Interface | IPv6Interface]]:
        """Every address, with the index of its interface."""
        found: list[tuple[int, IPv4Interface | IPv6Interface]] = []
        for body in self._dump(_GETADDR, struct.pack("=BBBBi", socket.AF_UNSPEC, 0, 0, 0, 0)):
            family, prefix, _, _, index = struct.unpack_from("=BBBBi", body)
            attributes = dict(read_attributes(body[8:]))
            packed = attributes.get(_IFA_LOCAL) or attributes[_IFA_ADDRESS]
            kind = IPv4Interface if family == socket.AF_INET else IPv6Interface
            found.append((index, kind((packed, prefix))))
        return found

    def subnets(self) -> list[tuple[int, IPv4Network | IPv6Network]]:
        """Every subnet that a route leads to without a gateway, with the index of the interface."""
        found: list[tuple[int, IPv4Network | IPv6Network]] = []
        for body in self._dump(_GETROUTE, struct.pack("=BBBBBBBBI", socket.AF_UNSPEC, 0, 0, 0, 0, 0, 0, 0, 0)):
            family, prefix, table = body[0], body[1], body[4]
            attributes = dict(read_attributes(body[12:]))
            if table != _RT_TABLE_MAIN or _RTA_GATEWAY in attributes or not {_RTA_DST, _RTA_OIF} <= attributes.keys():
                continue
            index = struct.unpack("=i", attributes[_RTA_OIF])[0]
            kind = IPv4Network if family == socket.AF_INET else IPv6Network
            found.append((index, kind((attributes[_RTA_DST], prefix))))
        return found

    def add_bridge(self, name: str, hardware_address: bytes) -> int:
        """Make a bridge with a fixed hardware address (a derived one would change with its members); its index."""
        info = attribute(_INFO_KIND, b"bridge\0")
        body = _link_header() + _name(name) + attribute(_IFLA_ADDRESS, hardware_address) + attribute(_IFLA_LINKINFO, info)
        self._request(message(_NEWLINK, _CREATE_NEW, body))
        return self.index(name)

    def add_veth(self, name: str, bridge: int, peer: str, namespace: int, hardware_address: bytes, *, mtu: int = 1500) -> None:
        """Make a pair: `name` here, up, in the bridge; `peer` in the namespace of the open file `namespace`, still down. Each
        has one queue, which is all that such interfaces use; unasked the kernel makes one for each processor."""
        one = struct.pack("=I", 1)
        queues = attribute(_IFLA_SENDING_QUEUES, one) + attribute(_IFLA_RECEIVING_QUEUES, one)
        size = attribute(_IFLA_MTU, struct.pack("=I", mtu)) + queues
        other = (
            _link_header()
            + _name(peer)
            + size
            + attribute(_IFLA_ADDRESS, hardware_address)
            + attribute(_IFLA_NET_NS_FD, struct.pack("=I", namespace))
        )
        info = attribute(_INFO_KIND, b"veth\0") + attribute(_INFO_DATA | _NESTED, attribute(_VETH_PEER, other))
        body = (
            _link_header(flags=_IFF_UP)
            + _name(name)
            + size
            + attribute(_IFLA_MASTER, struct.pack("=I", bridge))
            + attribute(_IFLA_LINKINFO, info)
        )
        self._request(message(_NEWLINK, _CREATE_NEW, body))

    def set_alias(self, index: int, alias: str) -> None:
        self._request(message(_NEWLINK, _ACK, _link_header(index) + attribute(_IFLA_IFALIAS, alias.encode())))

    def set_mtu(self, index: int, mtu: int) -> None:
        """The largest packet that an interface sends."""
        self._request(message(_NEWLINK, _ACK, _link_header(index) + attribute(_IFLA_MTU, struct.pack("=I", mtu))))

    def set_up(self, index: int) -> None:
        self._request(message(_NEWLINK, _ACK, _link_header(index, flags=_IFF_UP)))

    def join(self, index: int, bridge: int) -> None:
        """Put an interface into a bridge, and up."""
        header = _link_header(index, flags=_IFF_UP)
        self._request(message(_NEWLINK, _ACK, header + attribute(_IFLA_MASTER, struct.pack("=I", bridge))))

    def add_address(self, index: int, interface: IPv4Interface | IPv6Interface) -> None:
        """An address that can be used at once: nobody is asked whether he has it too."""
        family, flags = (socket.AF_INET, 0) if interface.version == 4 else (socket.AF_INET6, _IFA_F_NODAD)
        header = struct.pack("=BBBBi", family, interface.network.prefixlen, flags, 0, index)
        packed = interface.ip.packed
        attributes = attribute(_IFA_LOCAL, packed) + attribute(_IFA_ADDRESS, packed)
        self._request(message(_NEWADDR, _CREATE_NEW, header + attributes))

    def add_subnet_route(self, index: int, interface: IPv4Interface | IPv6Interface) -> None:
        """The route to an address's own subnet, as the kernel makes it with the address."""
        family, scope = (socket.AF_INET, _RT_SCOPE_LINK) if interface.version == 4 else (socket.AF_INET6, _RT_SCOPE_UNIVERSE)
        kind = (_RT_TABLE_MAIN, _RTPROT_KERNEL, scope, _RTN_UNICAST)
        header = struct.pack("=BBBBBBBBI", family, interface.network.prefixlen, 0, 0, *kind, 0)
        route = attribute(_RTA_DST, interface.network.network_address.packed) + attribute(_RTA_OIF, struct.pack("=i", index))
        source = attribute(_RTA_PREFSRC, interface.ip.packed) if interface.version == 4 else b""
        self._request(message(_NEWROUTE, _CREATE_NEW, header + route + source))

    def add_default_route(self, index: int, gateway: IPv4Address) -> None:
        kind = (_RT_TABLE_MAIN, _RTPROT_STATIC, _RT_SCOPE_UNIVERSE, _RTN_UNICAST)
        header = struct.pack("=BBBBBBBBI", socket.AF_INET, 0, 0, 0, *kind, 0)
        route = attribute(_RTA_GATEWAY, gateway.packed) + attribute(_RTA_OIF, struct.pack("=i", index))
        self._request(message(_NEWROUTE, _CREATE_NEW, header + route))

    def delete(self, name: str) -> bool:
        """Delete an interface (and the other end of a pair); False if there is none of that name."""
        try:
            self._request(message(_DELLINK, _ACK, _link_header() + _name(name)))
        except OSError as error:
            if error.errno == errno.ENODEV:
                return False
            raise
        return True

    def index(self, name: str) -> int:
        """The index of an interface of this namespace; OSError if there is none of that name."""
        body = next(self._replies(message(_GETLINK, _REQUEST, _link_header() + _name(name))))
        return int(struct.unpack_from("=i", body, 4)[0])

    def has(self, name: str) -> bool:
        """Whether there is an interface of this name."""
        try:
            return bool(self.index(name))
        except OSError:
            return False

    def _request(self, message: bytes) -> None:
        for _ in self._replies(message):
            pass

    def _dump(self, kind: int, header: bytes) -> Iterator[bytes]:
        return self._replies(message(kind, _DUMP, header))

    def _replies(self, message: bytes) -> Iterator[bytes]:
        """Send one request and yield the bodies of its answers up to the acknowledgement or the end of the dump."""
        self._socket.send(message)
        acknowledged = bool(struct.unpack_from("=H", message, 6)[0] & 0x304)
        while True:
            data = self._socket.recv(_RECEIVE_BYTES)
            at = 0
            while at < len(data):
                length, kind = struct.unpack_from("=IH", data, at)
                body = data[at + 16 : at + length]
                at += (length + 3) & ~3
                if kind == _DONE:
                    return
                if kind == _ERROR:
                    code = -struct.unpack_from("=i", body)[0]
                    if code:
                        raise OSError(code, os.strerror(code))
                    return
                yield body
            if not acknowledged:
                return


def message(kind: int, flags: int, body: bytes) -> bytes:
    return struct.pack("=IHHII", 16 + len(body), kind, flags, 1, 0) + body


def _link_header(index: int = 0, *, flags: int = 0) -> bytes:
    return struct.pack("=BxHiII", socket.AF_UNSPEC, 0, index, flags, flags)


def attribute(kind: int, data: bytes) -> bytes:
    return struct.pack("=HH", 4 + len(data), kind) + data + b"\0" * (-len(data) % 4)


def _name(name: str) -> bytes:
    return attribute(_IFLA_IFNAME, name.encode() + b"\0")


def read_attributes(data: bytes) -> Iterator[tuple[int, bytes]]:
    at = 0
    while at + 4 <= len(data):
        length, kind = struct.unpack_from("=HH", data, at)
        yield kind & _TYPE_MASK, data[at + 4 : at + length]
        at += max(4, (length + 3) & ~3)


def _text(data: bytes) -> str:
    return data.rstrip(b"\0").decode(errors="replace")
