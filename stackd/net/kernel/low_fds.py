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
from typing import TypeVar

T = TypeVar("T")

SELECTABLE = 1024
KEPT = 64
"""Number of reserved descriptors. Each thread that changes rules needs one, and a few are always in use."""


class LowDescriptors:
    """This process's pool of reserved low file descriptors. Thread-safe."""

    def __init__(self) -> None:
        self._kept: list[int] = []
        self._lock = threading.Lock()

    def use(self, opened: Callable[[], T], close: Callable[[T], None]) -> T | None:
        """Call `open_socket` so that the non-blocking netlink socket that it opens gets a low descriptor.

        Return its result, or None if no low descriptor is available.
        """
        if resource.getrlimit(resource.RLIMIT_NOFILE)[0] <= SELECTABLE:
            return opened()
        with self._lock:
            self._keep()
            while self._kept:
                number = self._kept.pop()
                os.close(number)  # now the lowest free descriptor, unless another thread takes it first
                made = opened()
                if _is_ours(number):
                    return made
                close(made)
        return None

    def give_back(self, close: Callable[[], None]) -> None:
        """Call `close`, then reserve the freed descriptor again before a long-lived file takes it."""
        close()
        with self._lock:
            if self._kept:
                self._keep()

    def _keep(self) -> None:
        """Refill the pool by opening /dev/null on free low descriptors."""
        while len(self._kept) < KEPT:
            number = os.open(os.devnull, os.O_RDONLY)
            if number >= SELECTABLE:
                os.close(number)
                break
            self._kept.append(number)
        self._kept.sort(reverse=True)


def _is_ours(number: int) -> bool:
    """Return True if the descriptor is libnftables' socket. It is non-blocking, unlike stackd's own netlink sockets."""
    try:
        found = socket.socket(fileno=number)
    except OSError:
        return False
    family = found.family
    found.detach()
    return family == socket.AF_NETLINK and not os.get_blocking(number)
