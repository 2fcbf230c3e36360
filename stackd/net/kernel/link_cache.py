"""Reuses a reading of a namespace's interfaces, addresses and routes until the kernel announces a change (design/networks)."""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable

from stackd.net.kernel import namespaces

_LINK, _IPV4_IFADDR, _IPV4_ROUTE, _IPV6_IFADDR, _IPV6_ROUTE = 0x1, 0x10, 0x40, 0x100, 0x400
"""The RTMGRP_* multicast groups of rtnetlink(7)."""

_MAX_MESSAGES = 64


class LinkCache[T]:
    """The result of `read`, which describes the network namespace at the path `namespace`, or else that of the first caller.

    The cache keeps the namespace alive from its first use until `close`. Not thread-safe.
    """

    def __init__(self, read: Callable[[], T], namespace: str = "") -> None:
        self._read = read
        self._namespace = namespace
        self._socket: socket.socket | None = None
        self._value: T | None = None

    def get(self) -> T:
        """Return the current result. Raises OSError."""
        if self._has_changed():
            self._value = None
            return self._read()  # not kept: the kernel announces a deleted address before it silently drops its routes
        if self._value is None:
            self._value = self._read()
        return self._value

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def _has_changed(self) -> bool:
        if self._socket is None:
            self._socket = namespaces.inside(self._namespace, _subscribe) if self._namespace else _subscribe()
            return True
        for count in range(_MAX_MESSAGES):
            try:
                self._socket.recv(1)
            except BlockingIOError:
                return count > 0
            except OSError as error:
                if error.errno != errno.ENOBUFS:  # which says that announcements were dropped
                    raise
        return True


def _subscribe() -> socket.socket:
    listener = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE)
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1)  # the kernel's minimum, since one announcement is enough
    listener.bind((0, _LINK | _IPV4_IFADDR | _IPV4_ROUTE | _IPV6_IFADDR | _IPV6_ROUTE))
    return listener
