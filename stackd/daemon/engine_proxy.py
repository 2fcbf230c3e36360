"""Proxies Docker API requests to this node's Docker Engine, and fetches small responses that are merged with stackd's own.

Requests are forwarded unchanged, with two exceptions. A request that doesn't upgrade gets `Connection: close`, because the
client's next request may be for stackd. An API version below Docker's minimum is raised to that minimum, and no further,
because newer versions may lack fields that the client reads.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import socket
import time
from collections.abc import AsyncGenerator, Iterator, Mapping
from typing import Any
from urllib.parse import urlencode

from stackd.base.errors import Unavailable
from stackd.http.client import fetch, open_socket, read_head, send_request
from stackd.http.messages import Hijack, RequestHead
from stackd.http.stream import Stream

VERSION_CACHE_SECONDS = 30.0
"""Lifetime of the cached Docker version information. Docker may be upgraded while the daemon runs."""

RESPONSE_TIMEOUT_SECONDS = 30.0
"""Timeout for a Docker Engine response, such as `/info`, that stackd merges with its own data."""

RELAY_TIMEOUT_SECONDS = 3600.0
"""Timeout for the response to a client's request that stackd has to read. The client decides how long it waits."""

STACKD_LABEL = "stackd.data"
"""Label on the Docker networks that stackd itself has created."""

OLDEST_API_VERSION = (1, 24)
"""The oldest Docker API version that clients still use, from 2016."""

_VERSION = re.compile(rb"^(\S+ (?:[a-z]+://[^/]*)?)/v(\d{1,9})\.(\d{1,9})/")
_LENGTH = (b"content-length:", b"transfer-encoding:", b"expect:")

Version = dict[str, Any]


class EngineProxy:
    """A proxy to the Docker Engine at `address`, which is unix://PATH or tcp://HOST:PORT."""

    def __init__(self, address: str) -> None:
        self.address = address
        self._version: Version | None = None
        self._version_expires_at = 0.0

    async def version(self) -> Version:
        """Return Docker's `GET /version` response, from a cache if it is recent. Raises Unavailable."""
        if self._version is None or time.monotonic() > self._version_expires_at:
            self._version = await self.get("/version")  # no version prefix, so that every Docker release accepts it
            self._version_expires_at = time.monotonic() + VERSION_CACHE_SECONDS
        return self._version

    async def get(self, target: str) -> Any:
        """Send a GET request, and return the decoded JSON response. Raises Unavailable."""
        status, body = await self.request("GET", target)
        if status != 200:
            raise _unavailable(body.decode(errors="replace").strip())
        with self._translate_errors():
            return json.loads(body)

    async def request(
        self, method: str, target: str, body: bytes = b"", timeout_seconds: float = RESPONSE_TIMEOUT_SECONDS
    ) -> tuple[int, bytes]:
        """Send a request with an optional JSON body, and return the response's status and body. Raises Unavailable."""
        with self._translate_errors():
            return await fetch(self.address, method, target, body, timeout_seconds=timeout_seconds)

    async def relay(self, head: RequestHead, body: bytes, query: Mapping[str, str] | None) -> tuple[int, bytes]:
        """Send a client's request, with another `query` if one is given, and return the response's status and body. Raises
        Unavailable.
        """
        line = f"{head.method} {head.path}?{head.query if query is None else urlencode(query)}".encode()
        target = _with_version(line, await self._oldest_version()).decode().partition(" ")[2]
        return await self.request(head.method, target, body, RELAY_TIMEOUT_SECONDS)

    async def _oldest_version(self) -> tuple[int, int]:
        major, _, minor = ((await self.version()).get("MinAPIVersion") or "1.24").partition(".")
        return int(major), int(minor)

    async def lines(self, target: str) -> AsyncGenerator[bytes]:
        """Yield the lines of a streaming response. Raises Unavailable."""
        with self._translate_errors():
            reader, writer = await send_request(self.address, "GET", target)
            with contextlib.closing(writer):
                status, _ = await read_head(reader)
                if status != 200:
                    raise _unavailable((await reader.read()).decode(errors="replace").strip())
                while line := await reader.readline():
                    yield line

    async def forward(self, head: RequestHead, body: bytes | None = None) -> Hijack:
        """Return a connection handler that pipes the client directly to the Docker Engine for the rest of the connection.

        `body` is the request's body, if it has already been read. Raises Unavailable.
        """
        request = rewrite_request(head.raw, await self._oldest_version(), body)
        with self._translate_errors():
            engine = await open_socket(self.address)

        async def splice(client: Stream) -> None:
            sending = asyncio.create_task(_send(client, engine, request), name="send to Docker")
            try:
                await client.copy_from(engine)
            except OSError:
                pass  # one side disconnected, and closing the connection tells the other
            finally:
                sending.cancel()
                await asyncio.wait([sending])
                engine.close()

        return Hijack(splice)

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
    """Forward the request and all further client data to Docker, then half-close, because an exec may be waiting for EOF."""
    loop, data = asyncio.get_running_loop(), request
    with contextlib.suppress(OSError):  # Docker has stopped reading
        while data:
            await loop.sock_sendall(engine, data)
            data = await client.read()
        engine.shutdown(socket.SHUT_WR)


def _with_version(line: bytes, oldest: tuple[int, int]) -> bytes:
    """Return a request line with its API version raised to at least `oldest`."""
    if (found := _VERSION.match(line)) and (int(found[2]), int(found[3])) < oldest:
        return b"%s/v%d.%d/%s" % (found[1], *oldest, line[found.end() :])
    return line


def rewrite_request(raw: bytes, oldest: tuple[int, int], body: bytes | None = None) -> bytes:
    """Rewrite a client's raw HTTP request head for the Docker Engine: raise its API version to at least `oldest`, and add
    `Connection: close` unless it upgrades. Append `body` if that has already been read.
    """
    line, *fields = raw.rstrip(b"\r\n").split(b"\r\n")
    line = _with_version(line, oldest)
    if not any(field.lower().startswith(b"upgrade:") for field in fields):
        fields = [field for field in fields if not field.lower().startswith(b"connection:")] + [b"Connection: close"]
    if body is not None:
        fields = [field for field in fields if not field.lower().startswith(_LENGTH)] + [b"Content-Length: %d" % len(body)]
    return b"\r\n".join([line, *fields]) + b"\r\n\r\n" + (body or b"")
