"""Where programs listen for TCP connections, by the kernel's table of listeners (sock_diag(7), linux/inet_diag.h).

/proc/net/tcp says it as well, but for that it looks through the connections of the whole host, which takes milliseconds.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator

from stackd.net.kernel.netlink import Netlink

_NETLINK_SOCK_DIAG, _BY_FAMILY = 4, 20
_LISTEN = 10

_LOOPBACK = b"\x7f"
_V6_LOOPBACKS = (bytes(15) + b"\1", bytes(10) + b"\xff\xff" + _LOOPBACK)


def open_ports(namespace: str) -> set[int]:
    """The TCP ports on which others reach the network namespace that a file stands for. Raises OSError if the kernel doesn't
    tell, or doesn't let us in there."""
    with _Sockets.inside(namespace) as sockets:
        return {port for address, port in sockets.listeners() if not _is_loopback(address)}


class _Sockets(Netlink):
    def __init__(self) -> None:
        super().__init__(_NETLINK_SOCK_DIAG)

    def listeners(self) -> Iterator[tuple[bytes, int]]:
        """Address and port of each."""
        for family, length in ((socket.AF_INET, 4), (socket.AF_INET6, 16)):
            for body in self._dump(_BY_FAMILY, struct.pack("=BBxxI48x", family, socket.IPPROTO_TCP, 1 << _LISTEN)):
                yield body[8 : 8 + length], int.from_bytes(body[4:6])


def _is_loopback(address: bytes) -> bool:
    return address.startswith(_V6_LOOPBACKS if len(address) == 16 else _LOOPBACK)
