"""One connection of a client: bytes in both directions, each with an end of its own, plain or under TLS.

It lives in one task, from its first moment. When the client has gone, that task is cancelled, whatever it does.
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
"""So much may wait to be read; the client's host keeps the rest."""

LISTENS_SECONDS = 5.0
"""How long a client that has ended its input may wait until it is sent something: only then does TCP tell if it has gone, or
listens."""


class Stream(asyncio.Protocol):
    """`serve` is given the stream, and has it until it returns."""

    def __init__(self, serve: Callable[[Stream], Coroutine[Any, Any, None]], context: ssl.SSLContext | None) -> None:
        self.address = ""
        """The client's, "" on a unix socket."""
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
        """What the client has shown, in DER form."""
        return self._tls.certificate if self._tls is not None else b""

    async def read(self) -> bytes:
        """What has come, at least a byte; b"" once the client has ended its input."""
        while not self._inbox and not self._is_ended:
            self._arrival = self._loop.create_future()
            await self._arrival
        data, self._inbox = self._inbox, b""
        self._transport.resume_reading()
        return data

    def unread(self, data: bytes) -> None:
        """The next `read` begins with it."""
        self._inbox = data + self._inbox

    async def write(self, data: bytes) -> None:
        """Returns when the kernel has taken all of it. Raises ConnectionResetError if the client has gone."""
        self._expect_to_send()
        if self._tls is not None:
            self._tls.send(data)
            data = self._tls.to_send()
        self._transport.write(data)
        if self._room is not None:
            await asyncio.shield(self._room)
        if self._is_lost:
            raise ConnectionResetError("the client has gone")

    async def pour(self, source: socket.socket) -> None:
        """Write all that comes from another socket, which doesn't block. Raises OSError if one of the two breaks."""
        if self._tls is not None:
            while data := await self._loop.sock_recv(source, INBOX_BYTES):
                await self.write(data)
            return
        own = os.dup(self._transport.get_extra_info("socket").fileno())  # the other one is asyncio's
        try:
            await splice(source, own)
        finally:
            os.close(own)

    def end(self) -> None:
        """Nothing more will be written; the client may go on."""
        if self._is_lost:
            return
        if self._tls is None:
            self._transport.write_eof()
        else:
            self._tls.end()
            self._transport.write(self._tls.to_send())

    def keep_listener(self) -> None:
        """From now on a client that has ended its input may listen for as long as it likes."""
        self._listens_seconds = None
        self._expect_to_send()

    def close(self) -> None:
        """At once. What was written is on its way."""
        self._transport.abort()

    # -- asyncio's side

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
            log.info("client cut off: address=%s reason=%s", self.address, exc.reason or exc)
            self._transport.write(self._tls.to_send())  # it may say why
            self._transport.close()
            return
        if answer := self._tls.to_send():
            self._transport.write(answer)
        self._take(plain)
        if is_end:
            self._end_input()

    def eof_received(self) -> bool:
        """asyncio looks at the connection no more, so we do: a client that only listens may leave without another word."""
        self._end_input()
        self._parting = select.epoll()
        self._parting.register(self._transport.get_extra_info("socket").fileno(), 0)  # only its end, which is always told
        self._loop.add_reader(self._parting.fileno(), self.close)
        return True  # else the other direction would end as well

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
        """From now on a client that only listens waits for `_listens_seconds`; not while it takes what was sent."""
        if self._farewell is not None:
            self._farewell.cancel()
            self._farewell = None
        if self._is_ended and not self._is_lost and self._room is None and self._listens_seconds is not None:
            self._farewell = self._loop.call_later(self._listens_seconds, self.close)

    def _wake(self) -> None:
        if self._arrival is not None and not self._arrival.done():
            self._arrival.set_result(None)


def _watch_over(connection: socket.socket) -> None:
    """The kernel finds out within two minutes that the client's host has gone, however quiet it is."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 60)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 15)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 4)
