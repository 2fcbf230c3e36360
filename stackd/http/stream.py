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
from stackd.http.tls import TlsSession
from stackd.util.shielding import shielded

log = logging.getLogger(__name__)

RECEIVE_BUFFER_BYTES = 256 * 1024
"""Size of the receive buffer at which reading pauses, so that TCP flow control holds back the client."""

HALF_CLOSE_TIMEOUT_SECONDS = 5.0
"""Time after which a half-closed connection is dropped if the server sends nothing. Without sending, TCP cannot tell whether
the client has gone or is still reading.
"""


class Stream(asyncio.Protocol):
    """An accepted client connection as a plain or TLS byte stream. The coroutine `serve` is started with the stream on connect,
    and is cancelled if the client disconnects.
    """

    def __init__(self, serve: Callable[[Stream], Coroutine[Any, Any, None]], context: ssl.SSLContext | None) -> None:
        self.address = ""
        """IP address of the client, or "" on a Unix socket."""
        self.task: asyncio.Task[None] | None = None
        self._serve = serve
        self._tls = TlsSession(context) if context is not None else None
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport
        self._buffer = b""
        self._is_eof = False
        self._is_lost = False
        self._read_waiter: asyncio.Future[None] | None = None
        self._drain_waiter: asyncio.Future[None] | None = None
        self._half_close_timer: asyncio.TimerHandle | None = None
        self._half_close_timeout: float | None = HALF_CLOSE_TIMEOUT_SECONDS
        self._hangup_poller: select.epoll | None = None

    @property
    def certificate(self) -> bytes:
        """Return the client's TLS certificate in DER form, or b"" if there is none."""
        return self._tls.certificate if self._tls is not None else b""

    async def read(self) -> bytes:
        """Wait for data and return at least one byte, or b"" at EOF."""
        while not self._buffer and not self._is_eof:
            self._read_waiter = self._loop.create_future()
            await self._read_waiter
        data, self._buffer = self._buffer, b""
        self._transport.resume_reading()
        return data

    def unread(self, data: bytes) -> None:
        """Push `data` back, so that the next `read` returns it first."""
        self._buffer = data + self._buffer

    async def write(self, data: bytes) -> None:
        """Write `data` and wait until the kernel has accepted all of it. Raises ConnectionResetError if the client
        disconnected.
        """
        self._reset_half_close_timer()
        if self._tls is not None:
            self._tls.send(data)
            data = self._tls.take_outgoing()
        self._transport.write(data)
        if self._drain_waiter is not None:
            await shielded(self._drain_waiter)
        if self._is_lost:
            raise ConnectionResetError("client disconnected")

    async def copy_from(self, source: socket.socket) -> None:
        """Copy a non-blocking socket to the client until EOF. Raises OSError if either connection fails."""
        if self._tls is not None:
            while data := await self._loop.sock_recv(source, RECEIVE_BUFFER_BYTES):
                await self.write(data)
            return
        duplicate = os.dup(self._transport.get_extra_info("socket").fileno())  # asyncio owns the original descriptor
        try:
            await splice(source, duplicate)
        finally:
            os.close(duplicate)

    def end(self) -> None:
        """Close the write side of the connection. The client may continue sending."""
        if self._is_lost:
            return
        if self._tls is None:
            self._transport.write_eof()
        else:
            self._tls.end()
            self._transport.write(self._tls.take_outgoing())

    def disable_half_close_timeout(self) -> None:
        """Disable the timeout that drops a silent connection after the client has closed its sending side, so that the client
        can keep reading indefinitely.
        """
        self._half_close_timeout = None
        self._reset_half_close_timer()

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
            _enable_keepalive(transport.get_extra_info("socket"))
        self.task = self._loop.create_task(self._serve(self), name="http")

    def data_received(self, data: bytes) -> None:
        if self._tls is None:
            self._feed_data(data)
            return
        try:
            plain, is_end = self._tls.receive(data)
        except ssl.SSLError as exc:
            log.info("TLS error, closing connection: address=%s reason=%s", self.address, exc.reason or exc)
            self._transport.write(self._tls.take_outgoing())  # send the TLS alert, if any
            self._transport.close()
            return
        if outgoing := self._tls.take_outgoing():
            self._transport.write(outgoing)
        self._feed_data(plain)
        if is_end:
            self._feed_eof()

    def eof_received(self) -> bool:
        """Handle EOF, and watch the socket with epoll. asyncio stops polling it after EOF and would miss a later disconnect."""
        self._feed_eof()
        self._hangup_poller = select.epoll()
        self._hangup_poller.register(self._transport.get_extra_info("socket").fileno(), 0)  # epoll always reports hangups
        self._loop.add_reader(self._hangup_poller.fileno(), self.close)
        return True  # keep the write side open

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_lost = self._is_eof = True
        if self._hangup_poller is not None:
            self._loop.remove_reader(self._hangup_poller.fileno())
            self._hangup_poller.close()
        self._wake()
        self.resume_writing()
        if self.task is not None:
            self.task.cancel()

    def pause_writing(self) -> None:
        self._drain_waiter = self._loop.create_future()
        self._reset_half_close_timer()

    def resume_writing(self) -> None:
        if self._drain_waiter is not None:
            self._drain_waiter.set_result(None)
            self._drain_waiter = None
        self._reset_half_close_timer()

    def _feed_data(self, data: bytes) -> None:
        self._buffer += data
        if len(self._buffer) > RECEIVE_BUFFER_BYTES:
            self._transport.pause_reading()
        if data:
            self._wake()

    def _feed_eof(self) -> None:
        self._is_eof = True
        self._reset_half_close_timer()
        self._wake()

    def _reset_half_close_timer(self) -> None:
        """Restart the timer that drops a silent connection after the client has closed its sending side. The timer doesn't run
        while a write is waiting for the client to read.
        """
        if self._half_close_timer is not None:
            self._half_close_timer.cancel()
            self._half_close_timer = None
        if self._is_eof and not self._is_lost and self._drain_waiter is None and self._half_close_timeout is not None:
            self._half_close_timer = self._loop.call_later(self._half_close_timeout, self.close)

    def _wake(self) -> None:
        if self._read_waiter is not None and not self._read_waiter.done():
            self._read_waiter.set_result(None)


def _enable_keepalive(connection: socket.socket) -> None:
    """Enable TCP keepalive, so that the kernel detects a dead client host within two minutes."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 60)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 15)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 4)
