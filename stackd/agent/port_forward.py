"""The node's end of `stackd port-forward`: a TCP connection to a task's loopback address, in the form of an exec session."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import AsyncGenerator
from contextlib import suppress

from stackd.base.errors import StackdError
from stackd.net.kernel.namespaces import inside
from stackd.util.threads import run_detached

CONNECT_SECONDS = 10.0
_CHUNK = 32 * 1024


class PortSession:
    """An `ExecSession` whose input and output are those of a TCP connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer

    @classmethod
    async def open(cls, pid: int, port: int) -> PortSession:
        """Connect to a port in the network namespace of a process. Raises StackdError."""
        try:
            connection = await asyncio.wrap_future(run_detached(lambda: _connect(pid, port), "port-forward"))
        except OSError as error:
            message = f"cannot connect to port {port} of the task: {error.strerror or error}"
            raise StackdError("agent.command.failed", message) from error
        return cls(*await asyncio.open_connection(sock=connection))

    async def output(self) -> AsyncGenerator[tuple[str, bytes]]:
        with suppress(ConnectionError):
            while data := await self._reader.read(_CHUNK):
                yield "stdout", data

    async def write(self, data: bytes) -> None:
        with suppress(OSError):  # the output ends too
            if data:
                self._writer.write(data)
                await self._writer.drain()
            else:
                self._writer.write_eof()

    async def resize(self, rows: int, columns: int) -> None:
        """Do nothing, because a connection has no terminal."""

    async def ended(self) -> int:
        return 0

    async def close(self) -> None:
        self._writer.transport.abort()


def _connect(pid: int, port: int) -> socket.socket:
    def connect() -> socket.socket:
        try:
            return socket.create_connection(("127.0.0.1", port), CONNECT_SECONDS)
        except ConnectionRefusedError:
            with suppress(OSError):
                return socket.create_connection(("::1", port), CONNECT_SECONDS)
            raise

    namespace = f"/proc/{pid}/ns/net"
    return connect() if os.path.samefile(namespace, "/proc/thread-self/ns/net") else inside(namespace, connect)
