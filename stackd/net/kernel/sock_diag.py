"""TCP sockets of a network namespace, from sock_diag(7).

/proc/net/tcp has the same information, but reading it scans all connections of the host, which takes milliseconds. The
messages are encoded here, because starting tasks are polled and pyroute2 is slow (design/networks).
"""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Container
from ipaddress import IPv4Address, IPv6Address
from typing import NamedTuple

from stackd.net.kernel import namespaces
from stackd.net.kernel.codec import ACK, DUMP, HEADER_BYTES, raw_message
from stackd.net.kernel.netlink import NetlinkSocket

_NETLINK_SOCK_DIAG = 4
_TCPDIAG_GETSOCK = 18
_SOCK_DIAG_BY_FAMILY = 20
_SOCK_DESTROY = 21
_TCP_SYN_RECV = 3
_TCP_LISTEN = 10

_TCP_ESTABLISHED = 1
_TCP_OPEN = sum(1 << state for state in (_TCP_ESTABLISHED, 4, 8, 9, 11))
"""The states in which data can still be sent: also FIN_WAIT1, CLOSE_WAIT, LAST_ACK and CLOSING."""

_INET_DIAG_INFO = 2

_REQUEST = struct.Struct("=BBBxI48s")
"""`inet_diag_req_v2`: the family, the protocol, the wanted attributes, the states, and the ID of a single socket."""

_SOCKET_ID = struct.Struct("=B3x48s")
"""The start of `inet_diag_msg`: the family and the socket's ID."""

_LISTENERS_REQUEST = raw_message(_TCPDIAG_GETSOCK, DUMP, struct.pack("=52xI4x", 1 << _TCP_LISTEN))
"""An `inet_diag_req` with only the states. Each request makes the kernel scan its table of listeners, which all namespaces
share. Unlike `inet_diag_req_v2`, this one covers IPv4 and IPv6 in one scan.
"""

_CLIENTS_REQUEST = raw_message(_TCPDIAG_GETSOCK, DUMP, struct.pack("=52xI4x", _TCP_OPEN | 1 << _TCP_SYN_RECV))

_ENDS = struct.Struct("!BB2xHH16x16s")
"""The start of `inet_diag_msg`: the family, the state, the local and the remote port, and the remote address."""

_QUEUES = struct.Struct("=56xII8x")
"""All of `inet_diag_msg`, for the unread and the unacknowledged bytes."""

_ATTRIBUTE = struct.Struct("=HH")

_TCP_INFO = struct.Struct("=44xI4xI64xQQ")
"""The start of `tcp_info`: `last_data_sent`, `last_data_recv`, `bytes_acked` and `bytes_received`."""

_LISTENER = struct.Struct("!B3xH2x16s")
"""The start of `inet_diag_msg`: the family, the local port and the local address."""


class Connection(NamedTuple):
    """One end of a TCP connection. `port` is its own."""

    port: int
    peer: tuple[IPv4Address | IPv6Address, int]
    is_established: bool
    unread_bytes: int
    unacknowledged_bytes: int
    sent_ago_ms: int
    received_ago_ms: int
    acknowledged_bytes: int
    received_bytes: int

    @property
    def queued_bytes(self) -> int:
        return self.unread_bytes + self.unacknowledged_bytes


def connections(namespace: str) -> list[Connection]:
    """Return the open TCP connections of a network namespace. Raises OSError like `open_ports`."""
    with namespaces.inside(namespace, lambda: NetlinkSocket(_NETLINK_SOCK_DIAG)) as netlink:
        return [_parse_connection(message) for message in _dump_connections(netlink)]


def connected_ports(namespace: str) -> set[int]:
    """Return the local ports of a network namespace's open and half-open TCP connections. Raises OSError like `open_ports`."""
    with namespaces.inside(namespace, lambda: NetlinkSocket(_NETLINK_SOCK_DIAG)) as netlink:
        return {_ENDS.unpack_from(message, HEADER_BYTES)[2] for message in netlink.dump(_CLIENTS_REQUEST)}


def abort_connections(namespace: str, peer: tuple[IPv4Address | IPv6Address, int], ports: Container[int]) -> None:
    """Make the connections from the local `ports` to `peer` fail, as if the peer had reset them.

    Raises OSError like `open_ports`, and if the kernel was built without CONFIG_INET_DIAG_DESTROY."""
    with namespaces.inside(namespace, lambda: NetlinkSocket(_NETLINK_SOCK_DIAG)) as netlink:
        for message in _dump_connections(netlink):
            connection = _parse_connection(message)
            if connection.peer == peer and connection.port in ports:
                family, socket_id = _SOCKET_ID.unpack_from(message, HEADER_BYTES)
                request = _REQUEST.pack(family, socket.IPPROTO_TCP, 0, _TCP_OPEN, socket_id)
                netlink.send_batch(raw_message(_SOCK_DESTROY, ACK, request), ignore=(errno.ENOENT,))


def _dump_connections(netlink: NetlinkSocket) -> list[bytes]:
    attributes = 1 << (_INET_DIAG_INFO - 1)
    requests = (_request(family, _TCP_OPEN, attributes=attributes) for family in (socket.AF_INET, socket.AF_INET6))
    return [message for request in requests for message in netlink.dump(request)]


def _parse_connection(message: bytes) -> Connection:
    family, state, port, peer_port, packed = _ENDS.unpack_from(message, HEADER_BYTES)
    unread, unacknowledged = _QUEUES.unpack_from(message, HEADER_BYTES)
    sent_ago, received_ago, acknowledged, received = _find_tcp_info(message)
    return Connection(
        port=port,
        peer=(unpack_address(packed[:4] if family == socket.AF_INET else packed), peer_port),
        is_established=state == _TCP_ESTABLISHED,
        unread_bytes=unread,
        unacknowledged_bytes=unacknowledged,
        sent_ago_ms=sent_ago,
        received_ago_ms=received_ago,
        acknowledged_bytes=acknowledged,
        received_bytes=received,
    )


def _find_tcp_info(message: bytes) -> tuple[int, ...]:
    offset = HEADER_BYTES + _QUEUES.size
    while offset + _ATTRIBUTE.size <= len(message):
        length, kind = _ATTRIBUTE.unpack_from(message, offset)
        if kind == _INET_DIAG_INFO and length >= _ATTRIBUTE.size + _TCP_INFO.size:
            return _TCP_INFO.unpack_from(message, offset + _ATTRIBUTE.size)
        offset += max(length + -length % 4, _ATTRIBUTE.size)
    raise OSError("the kernel doesn't report the state of TCP connections")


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
    return [_LISTENER.unpack_from(message, HEADER_BYTES) for message in netlink.dump(_LISTENERS_REQUEST)]


def _request(family: int, states: int, *, attributes: int) -> bytes:
    return raw_message(_SOCK_DIAG_BY_FAMILY, DUMP, _REQUEST.pack(family, socket.IPPROTO_TCP, attributes, states, b""))


def unpack_address(packed: bytes) -> IPv4Address | IPv6Address:
    """Decode a socket's address. An IPv4-mapped one is returned as the IPv4 address that it stands for."""
    if len(packed) == 4:
        return IPv4Address(packed)
    address = IPv6Address(packed)
    return address.ipv4_mapped or address
