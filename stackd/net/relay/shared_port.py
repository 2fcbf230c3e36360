"""One published host port in the userspace proxy, possibly shared by several tasks: its listening sockets and its clients."""

from __future__ import annotations

import select
import socket
from functools import partial

from stackd.net.relay.datagrams import UdpForwarder
from stackd.net.relay.sockets import accept_clients, bind_addresses, bind_port, start_listening, stop_listening
from stackd.net.relay.streams import TcpStream
from stackd.net.relay.targets import RoundRobinTargets

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

    from stackd.net.relay.loop import EpollLoop, Target


class RelayPort:
    """A published host port that stays bound until `close`, and accepts clients while at least one task takes new
    connections.
    """

    def __init__(self, loop: EpollLoop, streams: set[TcpStream], protocol: str, port: int, host_ip: str) -> None:
        """Bind a published host port for the userspace proxy. Accepted TCP connections are added to the caller's set `streams`,
        because they can outlive the port. Raises OSError.
        """
        self._loop = loop
        self._streams = streams
        self._targets = RoundRobinTargets()
        self._datagrams: list[UdpForwarder] = []
        self._listeners: list[socket.socket] = []
        self._is_open = False
        try:
            for family, address in bind_addresses(host_ip):
                listener = bind_port(family, protocol, address, port, optional=not host_ip)
                if listener is None:
                    continue
                loop.files_left -= 1
                if protocol == "udp":
                    self._datagrams.append(UdpForwarder(loop, listener, self._targets))
                else:
                    self._listeners.append(listener)
        except OSError:
            self.close()
            raise

    def set_targets(self, open: Sequence[Target], closing: Sequence[Target]) -> None:
        """Set the tasks that this published port forwards to. New clients go to the `open` tasks; the `closing` tasks, which
        are about to stop, only keep their existing clients.
        """
        self._targets.replace(open, closing)
        for datagrams in self._datagrams:
            datagrams.drop_stale_clients()
        if self._is_open != bool(open):
            self._is_open = bool(open)
            for listener in self._listeners:
                self._start_accepting(listener) if open else self._stop_accepting(listener)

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
                self._stop_accepting(listener)
            listener.close()

    def _start_accepting(self, listener: socket.socket) -> None:
        start_listening(listener)
        self._loop.watch(listener.fileno(), select.EPOLLIN, partial(self._accept, listener))

    def _stop_accepting(self, listener: socket.socket) -> None:
        while self._accept(listener):
            pass  # accept the clients that are already queued
        self._loop.unwatch(listener.fileno())
        stop_listening(listener)

    def _accept(self, listener: socket.socket, events: int = 0) -> bool:
        """Accept queued clients and connect them to tasks. Return True if there were any."""
        has_accepted = False
        for client in accept_clients(listener, self._loop):
            has_accepted = True
            target = self._targets.choose()
            if target is None:
                client.close()
                self._loop.files_left += 2
                continue
            stream = TcpStream(self._loop, client, self._on_stream_close)
            self._streams.add(stream)
            stream.connect(target, [other for other in self._targets.open if other != target])
        return has_accepted

    def _on_stream_close(self, stream: TcpStream) -> None:
        self._loop.files_left += 2
        self._streams.discard(stream)
