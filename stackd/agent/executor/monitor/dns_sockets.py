"""The sockets at which the task asks for names. A daemon answers there; while there is none, we do.

So a task finds names whatever becomes of the daemon, and a new daemon goes on with the same sockets: nothing has to be changed
in the task's world, and no question is lost. A daemon keeps its connection open for as long as it answers:

    lend [RESOLVER...]    with the sockets for UDP and TCP, and the one from which resolvers are asked, if any may be: `held`
    borrow                `held` with the same sockets, or `none`
"""

from __future__ import annotations

import socket
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

NAMES_FILE = "names"
"""In the task's directory: its stack, and the files that say who has which name (`stackd.net.dns.fallback`)."""

DESCRIPTORS = 3
_DESCRIPTOR_BYTES = 4


class Names:
    """The sockets of one task. `watch` and `forget` are the monitor's: what to do when a descriptor has something to read."""

    def __init__(self, watch: Callable[[int, Callable[[], None]], None], forget: Callable[[int], None]) -> None:
        self._watch = watch
        self._forget = forget
        self._sockets: list[socket.socket] = []
        self._resolvers: Sequence[str] = ()
        self._daemon: socket.socket | None = None

    def lend(self, daemon: socket.socket, sockets: list[socket.socket], resolvers: Sequence[str]) -> None:
        """Hold these sockets, in place of earlier ones."""
        from stackd.net.dns.fallback import StandIn  # now: when the daemon is gone, so may be its program

        self._make_stand_in = StandIn
        self._leave_to(daemon)
        for old in self._sockets:
            old.close()
        self._sockets, self._resolvers = sockets, resolvers
        _tell(daemon, b"held\n", ())

    def borrow(self, daemon: socket.socket) -> None:
        """Give them to another daemon."""
        self._leave_to(daemon)
        _tell(daemon, b"held\n" if self._sockets else b"none\n", self._sockets)

    def close(self) -> None:
        """Let go of the sockets, and answer no more."""
        for one in (*self._sockets, *([self._daemon] if self._daemon else [])):
            self._forget(one.fileno())
            one.close()
        self._sockets, self._daemon = [], None

    def _leave_to(self, daemon: socket.socket) -> None:
        """Answer no more as long as `daemon` is there."""
        for one in (*self._sockets, *([self._daemon] if self._daemon else [])):
            self._forget(one.fileno())
        if self._daemon is not None:
            self._daemon.close()
        self._daemon = daemon
        self._watch(daemon.fileno(), self._stand_in)

    def _stand_in(self) -> None:
        """The daemon has gone."""
        assert self._daemon is not None
        self._forget(self._daemon.fileno())
        self._daemon.close()
        self._daemon = None
        if not self._sockets:
            return
        questions, _, *way_out = self._sockets
        answering = self._make_stand_in(questions, NAMES_FILE, way_out[0] if way_out else None, self._resolvers)
        self._watch(questions.fileno(), answering.hear)
        if way_out:
            self._watch(way_out[0].fileno(), answering.hear_back)


def _tell(daemon: socket.socket, data: bytes, sockets: Sequence[socket.socket]) -> None:
    try:
        send_with(daemon, data, sockets)
    except OSError:
        pass  # it has gone again, and the end of its connection says so


def send_with(target: socket.socket, data: bytes, sockets: Sequence[socket.socket]) -> None:
    """Send `data` together with copies of `sockets`."""
    passed = b"".join(one.fileno().to_bytes(_DESCRIPTOR_BYTES, sys.byteorder) for one in sockets)
    target.sendmsg([data], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, passed)] if passed else [])


def receive_with(source: socket.socket, size: int) -> tuple[bytes, list[socket.socket]]:
    """Up to `size` bytes, and the sockets that came with them."""
    data, passed, _, _ = source.recvmsg(size, socket.CMSG_SPACE(DESCRIPTORS * _DESCRIPTOR_BYTES), socket.MSG_CMSG_CLOEXEC)
    numbers = b"".join(content for _, _, content in passed)
    starts = range(0, len(numbers) // _DESCRIPTOR_BYTES * _DESCRIPTOR_BYTES, _DESCRIPTOR_BYTES)
    return data, [socket.socket(fileno=int.from_bytes(numbers[at : at + _DESCRIPTOR_BYTES], sys.byteorder)) for at in starts]
