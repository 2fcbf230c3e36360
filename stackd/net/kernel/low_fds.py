"""File descriptors below 1,024, kept free for libnftables.

It waits with select(2), which knows no others: the C library ends the whole process at the first of them. A daemon has some
eight descriptors for each task, and one for each node that it serves, so it needs higher ones soon.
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
"""How many are kept free: each thread that changes rules needs one, and a few are always in use."""


class LowDescriptors:
    """Those of this process. Safe to use from any thread."""

    def __init__(self) -> None:
        self._kept: list[int] = []
        self._lock = threading.Lock()

    def use(self, opened: Callable[[], T], close: Callable[[T], None]) -> T | None:
        """What `opened` returns, which opens one netlink socket and doesn't wait for it. None if there is no room for it."""
        if resource.getrlimit(resource.RLIMIT_NOFILE)[0] <= SELECTABLE:
            return opened()
        with self._lock:
            self._keep()
            while self._kept:
                number = self._kept.pop()
                os.close(number)  # the lowest that is free, unless another thread is faster
                made = opened()
                if _is_ours(number):
                    return made
                close(made)
        return None

    def give_back(self, close: Callable[[], None]) -> None:
        """Call `close`, and keep the descriptor that it frees before somebody else has it for long."""
        close()
        with self._lock:
            if self._kept:
                self._keep()

    def _keep(self) -> None:
        """Occupy those that are free."""
        while len(self._kept) < KEPT:
            number = os.open(os.devnull, os.O_RDONLY)
            if number >= SELECTABLE:
                os.close(number)
                break
            self._kept.append(number)
        self._kept.sort(reverse=True)


def _is_ours(number: int) -> bool:
    """Whether this is the library's socket. Those that we open for netlink ourselves wait when they are read."""
    try:
        found = socket.socket(fileno=number)
    except OSError:
        return False
    family = found.family
    found.detach()
    return family == socket.AF_NETLINK and not os.get_blocking(number)
