"""HTTP request and response types for handlers."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING
from urllib.parse import parse_qsl

if TYPE_CHECKING:
    from stackd.http.stream import Stream

TEXT = "text/plain; charset=utf-8"


class HttpError(Exception):
    """Error that is sent to the client as an HTTP status with `text` as the body."""

    def __init__(self, status: int, text: str, headers: Mapping[str, str] | None = None) -> None:
        super().__init__(text)
        self.status = status
        self.text = text
        self.headers = dict(headers or {})

    @property
    def response(self) -> Response:
        return Response(self.status, f"{self.text}\n".encode(), {"Content-Type": TEXT, **self.headers})


@dataclass(frozen=True, slots=True)
class RequestHead:
    """Request line and headers of an HTTP request.

    `path` and `query` are still percent-encoded. Header names are lower case, and repeated headers are joined with commas.
    `raw` holds the bytes that the client sent.
    """

    method: str
    path: str
    query: str
    headers: Mapping[str, str]
    raw: bytes

    @property
    def parameters(self) -> dict[str, str]:
        """Return the decoded query parameters."""
        return dict(parse_qsl(self.query, keep_blank_values=True))


@dataclass(frozen=True, slots=True)
class Request:
    """An HTTP request in progress. The handler is cancelled if the client disconnects.

    `address` is the client's IP address, or "" on a Unix socket. `certificate` is the verified client certificate (DER), or b""
    if the listener doesn't request one. `read` returns the next body chunk, or b"" at the end; it is valid until the handler
    returns, and raises HttpError.
    """

    head: RequestHead
    address: str
    certificate: bytes
    read: Callable[[], Awaitable[bytes]]

    async def body(self, limit: int) -> bytes:
        """Read the whole request body. Raises HttpError(413) if it exceeds `limit` bytes."""
        chunks: list[bytes] = []
        size = 0
        while max(size, int(self.head.headers.get("content-length", 0))) <= limit:
            if not (chunk := await self.read()):
                return b"".join(chunks)
            chunks.append(chunk)
            size += len(chunk)
        raise HttpError(413, f"request body exceeds {limit} bytes")


@dataclass(frozen=True, slots=True)
class Response:
    """An HTTP response. If `body` is a generator, the head is sent immediately, chunks are streamed as they are produced, and
    the generator is closed when the client disconnects.
    """

    status: int = 200
    body: bytes | AsyncGenerator[bytes] = b""
    headers: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Hijack:
    """A result that an HTTP handler returns instead of a response to take over the raw connection, as `docker attach` needs.

    `run` has the connection until it returns, and writes raw bytes, including its own status line and headers. It continues
    reading where the handler stopped: after the request headers, or after the body if the handler read it.
    """

    run: Callable[[Stream], Awaitable[None]]


HttpHandler = Callable[[Request], Awaitable[Response | Hijack]]
"""Request handler of a listener. It may raise HttpError; any other exception becomes a generic 500 response."""
