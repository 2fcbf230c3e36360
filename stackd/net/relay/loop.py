"""The epoll loop of the port-forwarding relay process, with its limits on open files and on buffered bytes."""

from __future__ import annotations

import select

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    Handler = Callable[[int], object]
    Target = tuple[str, int]
    """The address and port of a task to which the userspace proxy forwards a published port."""

MAX_BUFFERED_BYTES = 64 << 20
"""Approximate limit on the total bytes that the port-forwarding proxy buffers for slow receivers."""

_MAX_READ_BYTES, _MIN_READ_BYTES = 256 << 10, 4 << 10
"""Largest and smallest number of bytes that the proxy reads from a socket at once. The size shrinks as the number of
connections grows, to limit memory use.
"""


class EpollLoop:
    """An epoll loop that calls each ready socket's handler with its events.

    Callers decrement `files_left` when they open a socket, and increment it when they close one.
    """

    def __init__(self, files: int) -> None:
        self.files_left = files
        self._epoll = select.epoll()
        self._handlers: dict[int, Handler] = {}
        self._buffer = memoryview(bytearray(_MAX_READ_BYTES))

    @property
    def read_buffer(self) -> memoryview:
        """Return the buffer for the next read, which all connections share."""
        fair = MAX_BUFFERED_BYTES // (len(self._handlers) or 1)
        return self._buffer[: max(fair, _MIN_READ_BYTES)]

    def watch(self, descriptor: int, events: int, handler: Handler) -> None:
        self._epoll.register(descriptor, events)
        self._handlers[descriptor] = handler

    def change(self, descriptor: int, events: int) -> None:
        self._epoll.modify(descriptor, events)

    def unwatch(self, descriptor: int) -> None:
        if self._handlers.pop(descriptor, None):
            self._epoll.unregister(descriptor)

    def run_once(self, seconds: float) -> None:
        """Wait up to `seconds` for events, and call their handlers."""
        for descriptor, events in self._epoll.poll(seconds):
            handler = self._handlers.get(descriptor)
            if handler is not None:  # an earlier handler may have closed the socket
                handler(events)

    def close(self) -> None:
        self._epoll.close()
