"""The way to this node's own Docker engine, for clients that are served by `dockersocket`: whole connections, and small answers
that ours are merged with.

What a client sends goes on as it came. Two things in the head are changed: a request that doesn't upgrade gets `Connection:
close`, since the client's next one on that connection may be for us; and a version of the API that is below the engine's
oldest becomes that one. Not a newer one, in which fields may have gone that such a client reads.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import socket
import time
from collections.abc import AsyncGenerator
from typing import Any

from stackd.base.errors import Unavailable
from stackd.http.messages import Head, Takeover
from stackd.http.stream import Stream

CHUNK = 256 * 1024

KNOWN_SECONDS = 30.0
"""How long what the engine has said of itself counts: it may have been replaced by another release."""

ANSWER_SECONDS = 30.0
"""For an answer that is merged with ours."""

OLDEST = (1, 24)
"""The API of 2016, the oldest that clients still speak."""

_VERSION = re.compile(rb"^(\S+ (?:[a-z]+://[^/]*)?)/v(\d+)\.(\d+)/")
_LENGTH = (b"content-length:", b"transfer-encoding:", b"expect:")

Version = dict[str, Any]


class EngineWay:
    """`address` is unix://PATH or tcp://HOST:PORT."""

    def __init__(self, address: str) -> None:
        self.address = address
        self._version: Version | None = None
        self._known_until = 0.0

    async def version(self) -> Version:
        """What the engine says of itself. Raises Unavailable."""
        if self._version is None or time.monotonic() > self._known_until:
            self._version = await self.get("/version")  # without a version, which every engine answers
            self._known_until = time.monotonic() + KNOWN_SECONDS
        return self._version

    async def get(self, target: str, method: str = "GET") -> Any:
        """A small answer to a request without a body. Raises Unavailable."""
        reader, writer = await self._connect()
        try:
            writer.write(f"{method} {target} HTTP/1.0\r\nHost: docker\r\n\r\n".encode())
            async with asyncio.timeout(ANSWER_SECONDS):
                head, _, body = (await reader.read()).partition(b"\r\n\r\n")
            if not head.split(b" ", 2)[1:2] == [b"200"]:
                raise self._away(body.decode(errors="replace").strip() or "no answer")
            return json.loads(body)
        except (OSError, ValueError) as error:
            raise self._away(str(error) or "no answer") from error
        finally:
            writer.close()

    async def lines(self, target: str) -> AsyncGenerator[bytes, None]:
        """An answer that goes on, line by line. Raises Unavailable."""
        reader, writer = await self._connect()
        try:
            writer.write(f"GET {target} HTTP/1.0\r\nHost: docker\r\n\r\n".encode())
            head = await reader.readuntil(b"\r\n\r\n")
            if head.split(b" ", 2)[1:2] != [b"200"]:
                raise self._away((await reader.read()).decode(errors="replace").strip())
            while line := await reader.readline():
                yield line
        except (OSError, EOFError, ValueError) as error:
            raise self._away(str(error) or "no answer") from error
        finally:
            writer.close()

    async def passage(self, head: Head, body: bytes | None = None) -> Takeover:
        """The rest of the connection is between the client and the engine. `body` is that of the request, if it has been read.
        Raises Unavailable."""
        told = (await self.version()).get("MinAPIVersion") or "1.24"
        major, _, minor = told.partition(".")
        request = rewritten(head.raw, (int(major), int(minor)), body)
        engine = await self._open()

        async def carry(client: Stream) -> None:
            sending = asyncio.create_task(_send(client, engine, request), name="to the engine")
            try:
                await client.pour(engine)
            except OSError:
                pass  # one of the two has gone, and the other one is told by the end of its connection
            finally:
                sending.cancel()
                await asyncio.wait([sending])
                engine.close()

        return Takeover(carry)

    async def _open(self) -> socket.socket:
        """A connection without asyncio's streams, for bytes that nobody here looks at. Raises Unavailable."""
        loop = asyncio.get_running_loop()
        kind, _, place = self.address.partition("://")
        try:
            family: int = socket.AF_UNIX
            address: object = place
            if kind != "unix":
                host, _, port = place.rpartition(":")
                family, _, _, _, address = (await loop.getaddrinfo(host, int(port), type=socket.SOCK_STREAM))[0]
            connection = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        except (OSError, ValueError) as error:
            raise self._away(str(error)) from error
        try:
            await loop.sock_connect(connection, address)  # type: ignore[arg-type]  # of whatever family it is
        except BaseException as error:
            connection.close()
            if not isinstance(error, OSError):
                raise
            self._version = None
            raise self._away(str(error)) from error
        return connection

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        kind, _, place = self.address.partition("://")
        try:
            if kind == "unix":
                return await asyncio.open_unix_connection(place, limit=CHUNK)
            host, _, port = place.rpartition(":")
            return await asyncio.open_connection(host, int(port), limit=CHUNK)
        except (OSError, ValueError) as error:
            self._version = None
            raise self._away(str(error)) from error

    def _away(self, why: str) -> Unavailable:
        return Unavailable("docker.engine.away", f"this node's Docker engine doesn't answer: {why}")


async def _send(client: Stream, engine: socket.socket, request: bytes) -> None:
    """The request, what the client sends then, and that it has ended: a command in a container may wait for that."""
    loop, data = asyncio.get_running_loop(), request
    with contextlib.suppress(OSError):  # the engine has heard enough
        while data:
            await loop.sock_sendall(engine, data)
            data = await client.read()
        engine.shutdown(socket.SHUT_WR)


def rewritten(raw: bytes, oldest: tuple[int, int], body: bytes | None = None) -> bytes:
    """The head of a request as the engine gets it, with the `body` if that has been read."""
    line, *fields = raw.rstrip(b"\r\n").split(b"\r\n")
    if (found := _VERSION.match(line)) and (int(found[2]), int(found[3])) < oldest:
        line = b"%s/v%d.%d/%s" % (found[1], *oldest, line[found.end() :])
    if not any(field.lower().startswith(b"upgrade:") for field in fields):
        fields = [field for field in fields if not field.lower().startswith(b"connection:")] + [b"Connection: close"]
    if body is not None:
        fields = [field for field in fields if not field.lower().startswith(_LENGTH)] + [b"Content-Length: %d" % len(body)]
    return b"\r\n".join([line, *fields]) + b"\r\n\r\n" + (body or b"")
