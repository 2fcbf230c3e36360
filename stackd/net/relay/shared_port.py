"""One published port of a relay, shared by several tasks: its listening sockets and its clients."""

from __future__ import annotations

import select
import socket
from functools import partial

from stackd.net.relay.datagrams import Datagrams
from stackd.net.relay.sockets import accepted, addresses, bound, closed, opened
from stackd.net.relay.streams import Stream
from stackd.net.relay.targets import Targets

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

    from stackd.net.relay.loop import Loop, Target


class Door:
    """A host port that stays bound until `close`, and accepts clients while at least one task is open."""

    def __init__(self, loop: Loop, streams: set[Stream], protocol: str, port: int, host_ip: str) -> None:
        """Bind the port. TCP connections are added to `streams`, because they can outlive it. Raises OSError."""
        self._loop = loop
        self._streams = streams
        self._targets = Targets()
        self._datagrams: list[Datagrams] = []
        self._listeners: list[socket.socket] = []
        self._is_open = False
        try:
            for family, address in addresses(host_ip):
                listener = bound(family, protocol, address, port, optional=not host_ip)
                if listener is None:
                    continue
                loop.files_left -= 1
                if protocol == "udp":
                    self._datagrams.append(Datagrams(loop, listener, self._targets))
                else:
                    self._listeners.append(listener)
        except OSError:
            self.close()
            raise

    def lead(self, open: Sequence[Target], closing: Sequence[Target]) -> None:
        """Send new clients to the `open` tasks. The `closing` tasks keep their existing clients."""
        self._targets.lead(open, closing)
        for datagrams in self._datagrams:
            datagrams.led_anew()
        if self._is_open != bool(open):
            self._is_open = bool(open)
            for listener in self._listeners:
                self._let_in(listener) if open else self._keep_out(listener)

    def expire(self, now: float) -> None:
        for datagrams in self._datagrams:
            datagrams.expire(now)

    def close(self) -> None:
        """Release the port. Established TCP connections continue."""
        self._loop.files_left += len(self._listeners) + len(self._datagrams)
        for datagrams in self._datagrams:
            datagrams.close()
        for listener in self._listeners:
            if self._is_open:
                self._keep_out(listener)
            listener.close()

    def _let_in(self, listener: socket.socket) -> None:
        opened(listener)
        self._loop.watch(listener.fileno(), select.EPOLLIN, partial(self._accept, listener))

    def _keep_out(self, listener: socket.socket) -> None:
        while self._accept(listener):
            pass  # accept the clients that are already queued
        self._loop.forget(listener.fileno())
        closed(listener)

    def _accept(self, listener: socket.socket, events: int = 0) -> bool:
        """Accept queued clients and connect them to tasks. Return True if there were any."""
        was_there = False
        for client in accepted(listener, self._loop):
            was_there = True
            target = self._targets.choose()
            if target is None:
                client.close()
                self._loop.files_left += 2
                continue
            stream = Stream(self._loop, client, self._ended)
            self._streams.add(stream)
            stream.connect(target, [other for other in self._targets.open if other != target])
        return was_there

    def _ended(self, stream: Stream) -> None:
        self._loop.files_left += 2
        self._streams.discard(stream)
