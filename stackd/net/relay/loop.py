"""The relay's epoll loop, with its limits on open files and on buffered bytes."""

from __future__ import annotations

import select

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    Handler = Callable[[int], object]
    Target = tuple[str, int]
    """The address and port of a task that the relay forwards to."""

HELD_BYTES = 64 << 20
"""Approximate limit on the total bytes buffered for slow receivers."""

_PIECE_BYTES, _SMALLEST_PIECE_BYTES = 256 << 10, 4 << 10
"""Largest and smallest read size. The size shrinks as the number of connections grows."""


class Loop:
    """An epoll loop that calls each ready socket's handler with its events.

    Callers decrement `files_left` when they open a socket, and increment it when they close one.
    """

    def __init__(self, files: int) -> None:
        self.files_left = files
        self._epoll = select.epoll()
        self._handlers: dict[int, Handler] = {}
        self._buffer = memoryview(bytearray(_PIECE_BYTES))

    @property
    def piece(self) -> memoryview:
        """Return the buffer for the next read, which all connections share."""
        fair = HELD_BYTES // (len(self._handlers) or 1)
        return self._buffer[: max(fair, _SMALLEST_PIECE_BYTES)]

    def watch(self, descriptor: int, events: int, handler: Handler) -> None:
        self._epoll.register(descriptor, events)
        self._handlers[descriptor] = handler

    def change(self, descriptor: int, events: int) -> None:
        self._epoll.modify(descriptor, events)

    def forget(self, descriptor: int) -> None:
        if self._handlers.pop(descriptor, None):
            self._epoll.unregister(descriptor)

    def turn(self, seconds: float) -> None:
        """Wait up to `seconds` for events, and call their handlers."""
        for descriptor, events in self._epoll.poll(seconds):
            handler = self._handlers.get(descriptor)
            if handler is not None:  # an earlier handler may have closed the socket
                handler(events)

    def close(self) -> None:
        self._epoll.close()
