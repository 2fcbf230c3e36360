"""Reserves file descriptors below 1024 for libnftables.

libnftables uses select(2), and the C library aborts the process if it is given a higher descriptor. A daemon holds about eight
descriptors per task and one per connected node, so it soon exceeds that limit.
"""

from __future__ import annotations

import os
import resource
import socket
import threading
from collections.abc import Callable

FD_SETSIZE = 1024
KEPT = 64
"""Number of file descriptors below 1024 that are reserved for libnftables. Each thread that changes rules needs one, and a few
are always in use.
"""

_ATTEMPTS = 16


class LowDescriptors:
    """A pool of file descriptor numbers below 1024, kept for libnftables, whose select(2) call aborts the process on higher
    ones. Thread-safe.
    """

    def __init__(self) -> None:
        self._reserved: list[int] = []
        self._lock = threading.Lock()

    def use[T](self, open_socket: Callable[[], T], close: Callable[[T], None]) -> tuple[T, int] | None:
        """Call `open_socket` so that the non-blocking netlink socket that it opens gets a file descriptor below 1024, as
        libnftables requires.

        Return its result and that descriptor, or None if no such descriptor is available.
        """
        with self._lock:
            if resource.getrlimit(resource.RLIMIT_NOFILE)[0] > FD_SETSIZE:
                self._refill()
            for _ in range(_ATTEMPTS):
                if (number := self._next_low_descriptor()) is None:
                    break
                result = open_socket()
                if _is_nftables_socket(number):
                    return result, number
                close(result)  # another thread has opened or closed a file in between
        return None

    def release(self, number: int, close: Callable[[], None]) -> None:
        """Call `close` to close the libnftables socket `number`, then reserve the freed descriptor number (below 1024) again
        before a long-lived file takes it.

        A socket's last close can take 10 ms. A copy moves that wait out of `close`, which blocks all use of the library.
        """
        with self._lock:  # `use` would mistake the copy for its new socket
            copy = os.dup(number)
        close()
        os.close(copy)
        with self._lock:
            if self._reserved:
                self._refill()

    def _next_low_descriptor(self) -> int | None:
        """Return the number below 1024 that the next opened file will get, or None if there is none. A reserved number is given
        up only if no other is free.
        """
        number = os.open(os.devnull, os.O_RDONLY)
        os.close(number)
        if number < FD_SETSIZE:
            return number
        if not self._reserved:
            return None
        os.close(number := self._reserved.pop())
        return number

    def _refill(self) -> None:
        """Reserve free file descriptor numbers below 1024 for libnftables by opening /dev/null on them, up to `KEPT`."""
        while len(self._reserved) < KEPT:
            number = os.open(os.devnull, os.O_RDONLY)
            if number >= FD_SETSIZE:
                os.close(number)
                break
            self._reserved.append(number)
        self._reserved.sort(reverse=True)


def _is_nftables_socket(number: int) -> bool:
    """Return True if the descriptor is libnftables' socket. It is non-blocking, unlike stackd's own netlink sockets."""
    try:
        found = socket.socket(fileno=number)
    except OSError:
        return False
    family = found.family
    found.detach()
    return family == socket.AF_NETLINK and not os.get_blocking(number)
