"""The DNS sockets of a task. The daemon serves queries on them, and the monitor takes over while it is down or hangs.

Name resolution therefore survives a daemon restart. The new daemon reuses the sockets, so the task's network namespace stays
unchanged and no query is lost. A daemon keeps its connection open for as long as it serves queries. Its requests are:

    lend [RESOLVER...]    passes the UDP and TCP sockets, and the upstream socket if forwarding is allowed; returns `held`
    borrow                returns `held` with the same sockets, or `none`
"""

from __future__ import annotations

import socket
import sys
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

NAMES_FILE = "names"
"""File in the task directory that lists the task's stack and the DNS record files (see `stackd.net.dns.fallback`)."""

STALL_SECONDS = 0.5
"""Time after which a query that the daemon hasn't read shows that it hangs."""

STAND_IN_SECONDS = 5.0
"""Time for which all queries are answered here before a daemon that hung gets another chance."""

DESCRIPTORS = 3
_DESCRIPTOR_BYTES = 4


class DnsSocketHolder:
    """Keeps one task's DNS sockets open outside the daemon, and answers queries on them while the daemon is down. `watch` and
    `forget` add and remove read handlers in the caller's event loop, which must call `on_timer` at the time `due`.
    """

    def __init__(self, watch: Callable[[int, Callable[[], None]], None], forget: Callable[[int], None]) -> None:
        self._watch = watch
        self._unwatch = forget
        self._sockets: list[socket.socket] = []
        self.due: float | None = None
        self._unread: object = None
        self._daemon: socket.socket | None = None

    def lend(self, daemon: socket.socket, sockets: list[socket.socket], resolvers: Sequence[str]) -> None:
        """Keep copies of the task's DNS sockets that the daemon has sent, so that queries can be answered if the daemon exits.
        Any earlier ones are closed.
        """
        from stackd.net.dns.fallback import FallbackDnsServer  # import now: the package may be gone once the daemon exits

        self.close()
        self._sockets = sockets
        if sockets:
            queries, _, *upstream = sockets
            self._fallback = FallbackDnsServer(queries, NAMES_FILE, upstream[0] if upstream else None, resolvers)
            if upstream:
                self._watch(upstream[0].fileno(), self._fallback.handle_response)
        self._hand_over_to(daemon)
        _send_response(daemon, b"held\n", ())

    def borrow(self, daemon: socket.socket) -> None:
        """Send the task's DNS sockets, which this helper process kept open, back to a restarted daemon so that it can answer
        queries on them again.
        """
        self._hand_over_to(daemon)
        _send_response(daemon, b"held\n" if self._sockets else b"none\n", self._sockets)

    def close(self) -> None:
        """Close the DNS sockets and stop serving queries."""
        for one in (*self._sockets, *([self._daemon] if self._daemon else [])):
            self._unwatch(one.fileno())
            one.close()
        self._sockets, self._daemon, self.due = [], None, None

    def on_timer(self) -> None:
        """Answer the queries for a while if the daemon has left one unread. Do nothing before the time `due`."""
        if self.due is None or time.monotonic() < self.due:
            return
        if self._unread is not None and self._unread == self._peek():
            self._on_query(self._fallback.handle_query, STAND_IN_SECONDS)
        else:
            self._on_query(self._note_query)

    def _hand_over_to(self, daemon: socket.socket) -> None:
        """Leave the task's DNS queries to the stackd daemon, until it hangs or the connection `daemon` closes."""
        self._start_fallback()
        self._daemon = daemon
        self._watch(daemon.fileno(), self._start_fallback)
        if self._sockets:
            self._on_query(self._note_query)

    def _start_fallback(self) -> None:
        if self._daemon is not None:
            self._unwatch(self._daemon.fileno())
            self._daemon.close()
            self._daemon = None
        if self._sockets:
            self._on_query(self._fallback.handle_query)

    def _note_query(self) -> None:
        """Remember the oldest waiting query, and ignore the socket until it is overdue, so that a busy task costs little."""
        self._on_query(None, STALL_SECONDS)
        self._unread = self._peek()

    def _on_query(self, handler: Callable[[], None] | None, seconds: float | None = None) -> None:
        self._unwatch(self._sockets[0].fileno())
        if handler is not None:
            self._watch(self._sockets[0].fileno(), handler)
        self._unread, self.due = None, None if seconds is None else time.monotonic() + seconds

    def _peek(self) -> object:
        try:
            return self._sockets[0].recvfrom(512, socket.MSG_PEEK | socket.MSG_DONTWAIT)
        except OSError:
            return None


def _send_response(daemon: socket.socket, data: bytes, sockets: Sequence[socket.socket]) -> None:
    try:
        send_with_sockets(daemon, data, sockets)
    except OSError:
        pass  # the daemon exited; EOF on its connection triggers the fallback


def send_with_sockets(target: socket.socket, data: bytes, sockets: Sequence[socket.socket]) -> None:
    """Send `data` and pass `sockets` along as SCM_RIGHTS ancillary data."""
    passed = b"".join(one.fileno().to_bytes(_DESCRIPTOR_BYTES, sys.byteorder) for one in sockets)
    target.sendmsg([data], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, passed)] if passed else [])


def receive_with_sockets(source: socket.socket, size: int) -> tuple[bytes, list[socket.socket]]:
    """Receive up to `size` bytes, and return them with any sockets passed through SCM_RIGHTS."""
    data, passed, _, _ = source.recvmsg(size, socket.CMSG_SPACE(DESCRIPTORS * _DESCRIPTOR_BYTES), socket.MSG_CMSG_CLOEXEC)
    numbers = b"".join(content for _, _, content in passed)
    starts = range(0, len(numbers) // _DESCRIPTOR_BYTES * _DESCRIPTOR_BYTES, _DESCRIPTOR_BYTES)
    return data, [socket.socket(fileno=int.from_bytes(numbers[at : at + _DESCRIPTOR_BYTES], sys.byteorder)) for at in starts]
