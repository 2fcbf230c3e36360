"""A minimal asynchronous HTTP client for the Docker API, at `unix://PATH` or `tcp://HOST:PORT`.

Each request has its own connection. Requests use HTTP/1.0 where possible, so that the response is not chunked and ends with the
connection. Every failure, including a malformed response, is raised as OSError.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Mapping
from typing import Any

BUFFER_BYTES = 256 * 1024
"""Maximum size of a response head, and of a line that is read from a response."""
UPGRADE = {"Connection": "Upgrade", "Upgrade": "tcp"}
"""Request headers that ask Docker to turn the connection into a raw two-way stream."""


async def open_socket(address: str) -> socket.socket:
    """Return a non-blocking socket that is connected to `address`."""
    loop = asyncio.get_running_loop()
    scheme, _, location = address.partition("://")
    candidates: list[Any] = [(socket.AF_UNIX, socket.SOCK_STREAM, 0, "", location)]
    if scheme != "unix":
        host, _, port = location.rpartition(":")
        try:
            candidates = await loop.getaddrinfo(host, int(port), type=socket.SOCK_STREAM)
        except ValueError as error:
            raise OSError(f"invalid address: {address}") from error
    while True:
        family, kind, protocol, _, target = candidates.pop(0)
        connection = socket.socket(family, kind | socket.SOCK_NONBLOCK, protocol)
        try:
            await loop.sock_connect(connection, target)
        except BaseException as error:
            connection.close()
            if not (candidates and isinstance(error, OSError)):
                raise
        else:
            return connection


async def send_request(
    address: str, method: str, target: str, body: bytes = b"", headers: Mapping[str, str] | None = None
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Send a request, and return its connection, which the caller must close. A `Connection` header selects HTTP/1.1."""
    fields = {"Host": "docker", **({"Content-Type": "application/json"} if body else {}), **(headers or {})}
    if "Transfer-Encoding" not in fields:
        fields["Content-Length"] = str(len(body))
    lines = [f"{method} {target} HTTP/{'1.1' if 'Connection' in fields else '1.0'}", *map(": ".join, fields.items())]
    reader, writer = await asyncio.open_connection(sock=await open_socket(address), limit=BUFFER_BYTES)
    writer.write("\r\n".join(lines).encode() + b"\r\n\r\n" + body)
    return reader, writer


async def read_head(reader: asyncio.StreamReader) -> tuple[int, dict[str, str]]:
    """Read a response's status code and headers, and leave its body in `reader`. Header names are in lower case."""
    try:
        line, *fields = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").split("\r\n")[:-2]
        status = int(line.split()[1])
    except (EOFError, asyncio.LimitOverrunError, IndexError, ValueError) as error:
        raise ConnectionError("incomplete or malformed HTTP response") from error
    return status, {name.lower(): value.strip() for name, _, value in (field.partition(":") for field in fields)}


async def fetch(address: str, method: str, target: str, body: bytes = b"", *, timeout_seconds: float) -> tuple[int, bytes]:
    """Send a request with an optional JSON body, and return the response's status code and whole body."""
    reader, writer = await send_request(address, method, target, body)
    try:
        async with asyncio.timeout(timeout_seconds):
            status, _ = await read_head(reader)
            return status, await reader.read()
    finally:
        writer.close()
