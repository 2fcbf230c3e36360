"""Test clients that send raw HTTP bytes to a server on the loopback interface."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

from stackd.http.messages import HttpHandler
from stackd.http.server import DEFAULT, Limits, serve_tcp

SECONDS = 10
"""Timeout for reading from the server. It is longer than any test needs."""


class Client:
    """One raw HTTP connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    async def send(self, text: bytes) -> None:
        self.writer.write(text)
        await self.writer.drain()

    async def response(self, *, has_body: bool = True) -> tuple[int, dict[str, str], bytes]:
        """Read the next response, and return its status, headers and body."""
        async with asyncio.timeout(SECONDS):
            line, *lines = (await self.reader.readuntil(b"\r\n\r\n")).decode().splitlines()[:-1]
            headers = dict(line.split(": ", 1) for line in lines)
            body = b""
            if has_body and headers.get("Transfer-Encoding") == "chunked":
                while size := int(await self.reader.readline(), 16):
                    body += (await self.reader.readexactly(size + 2))[:-2]
                await self.reader.readline()
            elif has_body:
                body = await self.reader.readexactly(int(headers.get("Content-Length", 0)))
        return int(line.split()[1]), headers, body

    async def rest(self) -> bytes:
        """Read until the server closes the connection, and return the bytes."""
        async with asyncio.timeout(SECONDS):
            return await self.reader.read()


@asynccontextmanager
async def connected(port: int, **options: Any) -> AsyncIterator[Client]:
    reader, writer = await asyncio.open_connection("127.0.0.1", port, **options)
    try:
        yield Client(reader, writer)
    finally:
        writer.close()


def talk(answer: HttpHandler, scenario: Callable[[Client], Awaitable[Any]], limits: Limits = DEFAULT) -> Any:
    """Start a server with the handler `answer`, run `scenario` on one connection to it, and return the result."""

    async def run() -> Any:
        async with serve_tcp("127.0.0.1", 0, answer, limits=limits) as port, connected(port) as client:
            return await scenario(client)

    return asyncio.run(run())
