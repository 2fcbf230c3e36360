"""The DNS sockets of a task. The daemon serves queries on them, and the monitor takes over while the daemon is down.

Name resolution therefore survives a daemon restart. The new daemon reuses the sockets, so the task's network namespace stays
unchanged and no query is lost. A daemon keeps its connection open for as long as it serves queries. Its requests are:

    lend [RESOLVER...]    passes the UDP and TCP sockets, and the upstream socket if forwarding is allowed; returns `held`
    borrow                returns `held` with the same sockets, or `none`
"""

from __future__ import annotations

import socket
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

NAMES_FILE = "names"
"""File in the task directory that lists the task's stack and the DNS record files (see `stackd.net.dns.fallback`)."""

DESCRIPTORS = 3
_DESCRIPTOR_BYTES = 4


class DnsSocketHolder:
    """Keeps one task's DNS sockets open outside the daemon, and answers queries on them while the daemon is down. `watch` and
    `forget` add and remove read handlers in the caller's event loop.
    """

    def __init__(self, watch: Callable[[int, Callable[[], None]], None], forget: Callable[[int], None]) -> None:
        self._watch = watch
        self._unwatch = forget
        self._sockets: list[socket.socket] = []
        self._resolvers: Sequence[str] = ()
        self._daemon: socket.socket | None = None

    def lend(self, daemon: socket.socket, sockets: list[socket.socket], resolvers: Sequence[str]) -> None:
        """Keep copies of the task's DNS sockets that the daemon has sent, so that queries can be answered if the daemon exits.
        Any earlier ones are closed.
        """
        from stackd.net.dns.fallback import FallbackDnsServer  # import now: the package may be gone once the daemon exits

        self._fallback_class = FallbackDnsServer
        self._hand_over_to(daemon)
        for old in self._sockets:
            old.close()
        self._sockets, self._resolvers = sockets, resolvers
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
        self._sockets, self._daemon = [], None

    def _hand_over_to(self, daemon: socket.socket) -> None:
        """Leave the task's DNS queries to the stackd daemon on the connection `daemon`, and answer them again when that
        connection closes.
        """
        for one in (*self._sockets, *([self._daemon] if self._daemon else [])):
            self._unwatch(one.fileno())
        if self._daemon is not None:
            self._daemon.close()
        self._daemon = daemon
        self._watch(daemon.fileno(), self._start_fallback)

    def _start_fallback(self) -> None:
        """Start answering the task's DNS queries in this helper process, because the stackd daemon has disconnected."""
        assert self._daemon is not None
        self._unwatch(self._daemon.fileno())
        self._daemon.close()
        self._daemon = None
        if not self._sockets:
            return
        udp_socket, _, *upstream = self._sockets
        fallback = self._fallback_class(udp_socket, NAMES_FILE, upstream[0] if upstream else None, self._resolvers)
        self._watch(udp_socket.fileno(), fallback.handle_query)
        if upstream:
            self._watch(upstream[0].fileno(), fallback.handle_response)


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
