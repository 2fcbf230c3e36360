"""Listening TCP sockets of a network namespace, from sock_diag(7).

/proc/net/tcp has the same information, but reading it scans all connections of the host, which takes milliseconds. The
messages are encoded here, because starting tasks are polled and pyroute2 is slow (docs/design/020-netlink.md).
"""

from __future__ import annotations

import socket
import struct
from ipaddress import IPv4Address, IPv6Address, ip_address

from stackd.net.kernel import namespaces
from stackd.net.kernel.codec import DUMP, HEADER_BYTES, raw_message
from stackd.net.kernel.netlink import NetlinkSocket

_NETLINK_SOCK_DIAG = 4
_SOCK_DIAG_BY_FAMILY = 20
_TCP_LISTEN = 10

_REQUEST = struct.Struct("=BBxxI48x")
"""`inet_diag_req_v2`: the family, the protocol and the states."""

_LISTENER = struct.Struct("!B3xH2x16s")
"""The start of `inet_diag_msg`: the family, the local port and the local address."""


def open_ports(namespace: str) -> set[int]:
    """Return the TCP ports that listen on a non-loopback address in the network namespace at the path `namespace`.

    Raises OSError if the kernel lacks sock_diag, or if the namespace can't be entered."""
    return {port for address, port in listening_sockets(namespace) if not address.is_loopback}


def listening_sockets(namespace: str) -> list[tuple[IPv4Address | IPv6Address, int]]:
    """Return the address and port of each listening TCP socket in a network namespace. Raises OSError like `open_ports`."""
    with namespaces.inside(namespace, lambda: NetlinkSocket(_NETLINK_SOCK_DIAG)) as netlink:
        return [
            (unpack_address(packed[:4] if family == socket.AF_INET else packed), port)
            for family, port, packed in _listeners(netlink)
        ]


def listening_ports() -> set[int]:
    """Return the TCP ports that listen on any address in the caller's network namespace. Raises OSError without sock_diag."""
    with NetlinkSocket(_NETLINK_SOCK_DIAG) as netlink:
        return {port for _, port, _ in _listeners(netlink)}


def _listeners(netlink: NetlinkSocket) -> list[tuple[int, int, bytes]]:
    messages = (message for family in (socket.AF_INET, socket.AF_INET6) for message in netlink.dump(_request(family)))
    return [_LISTENER.unpack_from(message, HEADER_BYTES) for message in messages]


def _request(family: int) -> bytes:
    return raw_message(_SOCK_DIAG_BY_FAMILY, DUMP, _REQUEST.pack(family, socket.IPPROTO_TCP, 1 << _TCP_LISTEN))


def unpack_address(packed: bytes) -> IPv4Address | IPv6Address:
    """Decode a socket's address. An IPv4-mapped one is returned as the IPv4 address that it stands for."""
    address = ip_address(packed)
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address
