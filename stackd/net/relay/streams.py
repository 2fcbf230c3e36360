"""One TCP connection through the userspace proxy for published ports: data is copied between the client's socket and the task's
socket.

Each direction closes independently, to support half-closed connections. A side isn't read until the other has accepted its
previous data, so a slow reader applies backpressure instead of filling memory.
"""

from __future__ import annotations

import errno
import select
import socket
from functools import partial

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from stackd.net.relay.loop import EpollLoop, Target

_IN, _OUT, _BROKEN = select.EPOLLIN, select.EPOLLOUT, select.EPOLLERR | select.EPOLLHUP
_UNWATCHED = -1
_CLIENT, _TASK = 0, 1

RESET = b"\1\0\0\0\0\0\0\0"
"""SO_LINGER value that makes close() reset the connection."""


class TcpStream:
    """A TCP connection that the userspace proxy forwards between a client and a task. `on_close` is called once when it
    ends.
    """

    def __init__(self, loop: EpollLoop, client: socket.socket, on_close: Callable[[TcpStream], None]) -> None:
        self._loop = loop
        self._on_close = on_close
        self._sides = (client, socket.socket(socket.AF_INET, socket.SOCK_STREAM))
        self._pending = [b"", b""]  # data waiting to be sent to each side
        self._is_sending = [True, True]
        self._watched = [_UNWATCHED, _UNWATCHED]

    def connect(self, target: Target, others: Sequence[Target] = ()) -> None:
        """Connect to the task at `target` and start copying data between it and the client. If it refuses, try the `others`;
        that is safe because nothing has been read from the client yet.
        """
        self._others = list(others)
        client = self._sides[_CLIENT]
        client.setblocking(False)
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._try(target)

    def _try(self, target: Target) -> None:
        task = self._sides[_TASK]
        task.setblocking(False)
        task.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if task.connect_ex(target) not in (0, errno.EINPROGRESS):
            self._try_another()
            return
        self._watched[_TASK] = _OUT
        self._loop.watch(task.fileno(), _OUT, self._on_connect)

    def _on_connect(self, events: int) -> None:
        """Handle the end of a non-blocking connect to a task: start forwarding the client's data on success, and otherwise try
        another task.
        """
        task = self._sides[_TASK]
        if task.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            self._try_another()
            return
        self._loop.unwatch(task.fileno())
        self._watched[_TASK] = _UNWATCHED
        self._on_event(_TASK, events)

    def _try_another(self) -> None:
        if not self._others:
            self._close(reset=True)
            return
        task = self._sides[_TASK]
        self._loop.unwatch(task.fileno())
        task.close()
        self._sides = (self._sides[_CLIENT], socket.socket(socket.AF_INET, socket.SOCK_STREAM))
        self._try(self._others.pop())

    @property
    def has_task_output(self) -> bool:
        """Return True if the client may still receive data from the task."""
        return self._is_sending[_TASK] or bool(self._pending[_CLIENT])

    def _on_event(self, side: int, events: int) -> None:
        other = 1 - side
        try:
            if self._pending[side] and events & (_OUT | _BROKEN):
                self._send(side, self._pending[side])
            if self._is_sending[side]:
                if not self._pending[other] and events & (_IN | _BROKEN):
                    self._receive(side)
            elif events & _BROKEN:
                raise ConnectionResetError
        except BlockingIOError:
            pass  # a stale event from before the last change
        except OSError:
            self._close(reset=True)
            return
        if any(self._is_sending) or any(self._pending):
            self._update_events()
        else:
            self._close()

    def _receive(self, side: int) -> None:
        buffer = self._loop.read_buffer
        size = self._sides[side].recv_into(buffer)
        if size:
            self._send(1 - side, buffer[:size])
        else:
            self._is_sending[side] = False
            self._sides[1 - side].shutdown(socket.SHUT_WR)

    def _send(self, side: int, data: bytes | memoryview) -> None:
        try:
            sent = self._sides[side].send(data)
        except BlockingIOError:
            sent = 0
        self._pending[side] = bytes(data[sent:])

    def _update_events(self) -> None:
        """Update the epoll registration of the client's socket and the task's socket, if the events to watch have changed."""
        for side, one in enumerate(self._sides):
            events = self._events(side)
            before = self._watched[side]
            if events == before:
                continue
            self._watched[side] = events
            if events == _UNWATCHED:
                self._loop.unwatch(one.fileno())
            elif before == _UNWATCHED:
                self._loop.watch(one.fileno(), events, partial(self._on_event, side))
            else:
                self._loop.change(one.fileno(), events)

    def _events(self, side: int) -> int:
        """Return the epoll events to watch on the client's or the task's socket (`side`) of a proxied TCP connection, or
        `_UNWATCHED` to unregister it.

        A mask of 0 still reports resets. If a hangup is already known or can wait, the socket is unregistered, because epoll
        would report it forever.
        """
        other = 1 - side
        events = (_IN if self._is_sending[side] and not self._pending[other] else 0) | (_OUT if self._pending[side] else 0)
        return events if events or (self._is_sending[other] and not self._is_sending[side]) else _UNWATCHED

    def _close(self, *, reset: bool = False) -> None:
        """Close the client's and the task's socket of a proxied connection. With `reset`, used after an error, send TCP resets
        so that neither peer mistakes it for a clean close.
        """
        for one in self._sides:
            self._loop.unwatch(one.fileno())
            if reset:
                one.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
            one.close()
        self._on_close(self)
