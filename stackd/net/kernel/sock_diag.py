"""Listening TCP sockets of a network namespace, from sock_diag(7).

/proc/net/tcp has the same information, but reading it scans all connections of the host, which takes milliseconds. The
messages are encoded here, because starting tasks are polled and pyroute2 is slow (docs/design/020-netlink.md).
"""

from __future__ import annotations

import socket
import struct
from ipaddress import IPv4Address, IPv6Address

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
    with namespaces.inside(namespace, lambda: NetlinkSocket(_NETLINK_SOCK_DIAG)) as netlink:
        return {port for family, port, address in _listeners(netlink) if not _is_loopback(family, address)}


def listening_ports() -> set[int]:
    """Return the TCP ports that listen on any address in the caller's network namespace. Raises OSError without sock_diag."""
    with NetlinkSocket(_NETLINK_SOCK_DIAG) as netlink:
        return {port for _, port, _ in _listeners(netlink)}


def _listeners(netlink: NetlinkSocket) -> list[tuple[int, int, bytes]]:
    messages = (message for family in (socket.AF_INET, socket.AF_INET6) for message in netlink.dump(_request(family)))
    return [_LISTENER.unpack_from(message, HEADER_BYTES) for message in messages]


def _request(family: int) -> bytes:
    return raw_message(_SOCK_DIAG_BY_FAMILY, DUMP, _REQUEST.pack(family, socket.IPPROTO_TCP, 1 << _TCP_LISTEN))


def _is_loopback(family: int, packed: bytes) -> bool:
    if family == socket.AF_INET:
        return IPv4Address(packed[:4]).is_loopback
    address = IPv6Address(packed)
    return (address.ipv4_mapped or address).is_loopback
