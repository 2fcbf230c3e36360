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
from collections.abc import AsyncGenerator, Iterator
from typing import Any

from stackd.base.errors import Unavailable
from stackd.http.client import fetch, open_socket, read_head, send_request
from stackd.http.messages import Head, Takeover
from stackd.http.stream import Stream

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
        with self._translate_errors():
            status, body = await fetch(self.address, method, target, timeout_seconds=ANSWER_SECONDS)
            if status != 200:
                raise _unavailable(body.decode(errors="replace").strip())
            return json.loads(body)

    async def lines(self, target: str) -> AsyncGenerator[bytes, None]:
        """An answer that goes on, line by line. Raises Unavailable."""
        with self._translate_errors():
            reader, writer = await send_request(self.address, "GET", target)
            with contextlib.closing(writer):
                status, _ = await read_head(reader)
                if status != 200:
                    raise _unavailable((await reader.read()).decode(errors="replace").strip())
                while line := await reader.readline():
                    yield line

    async def passage(self, head: Head, body: bytes | None = None) -> Takeover:
        """The rest of the connection is between the client and the engine. `body` is that of the request, if it has been read.
        Raises Unavailable."""
        told = (await self.version()).get("MinAPIVersion") or "1.24"
        major, _, minor = told.partition(".")
        request = rewritten(head.raw, (int(major), int(minor)), body)
        with self._translate_errors():
            engine = await open_socket(self.address)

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

    @contextlib.contextmanager
    def _translate_errors(self) -> Iterator[None]:
        """Raise Unavailable for a failed request, and drop the cached version, because dockerd may be getting upgraded."""
        try:
            yield
        except (OSError, ValueError) as error:
            self._version = None
            raise _unavailable(str(error)) from error


def _unavailable(reason: str) -> Unavailable:
    return Unavailable("docker.engine.away", f"this node's Docker Engine is unavailable: {reason or 'no response'}")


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
