"""One published port of a relay that several tasks share: its sockets, and the clients behind them."""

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
    """Has its port from the beginning to `close`, and lets clients in while there is a task that takes them."""

    def __init__(self, loop: Loop, streams: set[Stream], protocol: str, port: int, host_ip: str) -> None:
        """Its TCP connections are added to `streams`, as they may outlive it. Raises OSError."""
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
        """Lead new clients to the `open` tasks. The `closing` ones keep those that they have."""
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
        """Give the port back. Connections go on."""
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
            pass  # those who have come in time
        self._loop.forget(listener.fileno())
        closed(listener)

    def _accept(self, listener: socket.socket, events: int = 0) -> bool:
        """Whether anybody was there."""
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
