"""A client connection as a bidirectional byte stream, plain or TLS, with support for half-close.

Each connection is served by one task from the start. That task is cancelled when the client disconnects.
"""

from __future__ import annotations

import asyncio
import logging
import os
import select
import socket
import ssl
from collections.abc import Callable, Coroutine
from typing import Any, cast

from stackd.http.splice import splice
from stackd.http.tls import Tls

log = logging.getLogger(__name__)

INBOX_BYTES = 256 * 1024
"""Size of the receive buffer at which reading pauses, so that TCP flow control holds back the client."""

LISTENS_SECONDS = 5.0
"""Time after which a half-closed connection is dropped if the server sends nothing. Without sending, TCP cannot tell whether
the client has gone or is still reading.
"""


class Stream(asyncio.Protocol):
    """A client connection. `serve` is called with the stream and owns it until it returns."""

    def __init__(self, serve: Callable[[Stream], Coroutine[Any, Any, None]], context: ssl.SSLContext | None) -> None:
        self.address = ""
        """IP address of the client, or "" on a Unix socket."""
        self.task: asyncio.Task[None] | None = None
        self._serve = serve
        self._tls = Tls(context) if context is not None else None
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport
        self._inbox = b""
        self._is_ended = False
        self._is_lost = False
        self._arrival: asyncio.Future[None] | None = None
        self._room: asyncio.Future[None] | None = None
        self._farewell: asyncio.TimerHandle | None = None
        self._listens_seconds: float | None = LISTENS_SECONDS
        self._parting: select.epoll | None = None

    @property
    def certificate(self) -> bytes:
        """Return the client's TLS certificate in DER form, or b"" if there is none."""
        return self._tls.certificate if self._tls is not None else b""

    async def read(self) -> bytes:
        """Wait for data and return at least one byte, or b"" at EOF."""
        while not self._inbox and not self._is_ended:
            self._arrival = self._loop.create_future()
            await self._arrival
        data, self._inbox = self._inbox, b""
        self._transport.resume_reading()
        return data

    def unread(self, data: bytes) -> None:
        """Push `data` back, so that the next `read` returns it first."""
        self._inbox = data + self._inbox

    async def write(self, data: bytes) -> None:
        """Write `data` and wait until the kernel has accepted all of it. Raises ConnectionResetError if the client
        disconnected.
        """
        self._expect_to_send()
        if self._tls is not None:
            self._tls.send(data)
            data = self._tls.to_send()
        self._transport.write(data)
        if self._room is not None:
            await asyncio.shield(self._room)
        if self._is_lost:
            raise ConnectionResetError("client disconnected")

    async def pour(self, source: socket.socket) -> None:
        """Copy a non-blocking socket to the client until EOF. Raises OSError if either connection fails."""
        if self._tls is not None:
            while data := await self._loop.sock_recv(source, INBOX_BYTES):
                await self.write(data)
            return
        own = os.dup(self._transport.get_extra_info("socket").fileno())  # asyncio owns the original descriptor
        try:
            await splice(source, own)
        finally:
            os.close(own)

    def end(self) -> None:
        """Close the write side of the connection. The client may continue sending."""
        if self._is_lost:
            return
        if self._tls is None:
            self._transport.write_eof()
        else:
            self._tls.end()
            self._transport.write(self._tls.to_send())

    def keep_listener(self) -> None:
        """Disable the half-close timeout, so that a client can keep reading indefinitely after sending EOF."""
        self._listens_seconds = None
        self._expect_to_send()

    def close(self) -> None:
        """Close the connection immediately. The kernel still delivers data that was already written."""
        self._transport.abort()

    # -- asyncio.Protocol callbacks

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(high=0)
        peer = transport.get_extra_info("peername")
        if isinstance(peer, tuple):
            self.address = str(peer[0])
            _watch_over(transport.get_extra_info("socket"))
        self.task = self._loop.create_task(self._serve(self), name="http")

    def data_received(self, data: bytes) -> None:
        if self._tls is None:
            self._take(data)
            return
        try:
            plain, is_end = self._tls.receive(data)
        except ssl.SSLError as exc:
            log.info("TLS error, closing connection: address=%s reason=%s", self.address, exc.reason or exc)
            self._transport.write(self._tls.to_send())  # send the TLS alert, if any
            self._transport.close()
            return
        if answer := self._tls.to_send():
            self._transport.write(answer)
        self._take(plain)
        if is_end:
            self._end_input()

    def eof_received(self) -> bool:
        """Handle EOF, and watch the socket with epoll. asyncio stops polling it after EOF and would miss a later disconnect."""
        self._end_input()
        self._parting = select.epoll()
        self._parting.register(self._transport.get_extra_info("socket").fileno(), 0)  # epoll always reports hangups
        self._loop.add_reader(self._parting.fileno(), self.close)
        return True  # keep the write side open

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_lost = self._is_ended = True
        if self._parting is not None:
            self._loop.remove_reader(self._parting.fileno())
            self._parting.close()
        self._wake()
        self.resume_writing()
        if self.task is not None:
            self.task.cancel()

    def pause_writing(self) -> None:
        self._room = self._loop.create_future()
        self._expect_to_send()

    def resume_writing(self) -> None:
        if self._room is not None:
            self._room.set_result(None)
            self._room = None
        self._expect_to_send()

    def _take(self, data: bytes) -> None:
        self._inbox += data
        if len(self._inbox) > INBOX_BYTES:
            self._transport.pause_reading()
        if data:
            self._wake()

    def _end_input(self) -> None:
        self._is_ended = True
        self._expect_to_send()
        self._wake()

    def _expect_to_send(self) -> None:
        """Restart the half-close timer. The timer doesn't run while a write is waiting for the client to read."""
        if self._farewell is not None:
            self._farewell.cancel()
            self._farewell = None
        if self._is_ended and not self._is_lost and self._room is None and self._listens_seconds is not None:
            self._farewell = self._loop.call_later(self._listens_seconds, self.close)

    def _wake(self) -> None:
        if self._arrival is not None and not self._arrival.done():
            self._arrival.set_result(None)


def _watch_over(connection: socket.socket) -> None:
    """Enable TCP keepalive, so that the kernel detects a dead client host within two minutes."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 60)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 15)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 4)
