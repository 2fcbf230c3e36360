"""The HTTP client for the Docker API, against a server with a canned response."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from stackd.http.client import UPGRADE, fetch, open_socket, read_head, send_request


@contextlib.asynccontextmanager
async def canned_server(response: bytes | None, path: Path | None = None) -> AsyncIterator[tuple[str, list[bytes]]]:
    """Yield a server's address and the requests it has received. With `response` None, the server never responds."""
    requests: list[bytes] = []

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            requests.append(await reader.read(65536))
            writer.write(await reader.read() if response is None else response)

    async with await (asyncio.start_unix_server(handle, path) if path else asyncio.start_server(handle, "127.0.0.1")) as server:
        yield f"unix://{path}" if path else f"tcp://127.0.0.1:{server.sockets[0].getsockname()[1]}", requests


@pytest.mark.parametrize("is_unix", [True, False])
def test_fetch_sends_http_1_0_and_returns_the_status_and_body(tmp_path: Path, is_unix: bool) -> None:
    async def main() -> None:
        async with canned_server(b"HTTP/1.0 404 Not Found\r\n\r\ngone", tmp_path / "s" if is_unix else None) as (address, sent):
            assert await fetch(address, "POST", "/x", b"{}", timeout_seconds=10) == (404, b"gone")
        assert sent == [b"POST /x HTTP/1.0\r\nHost: docker\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}"]

    asyncio.run(main())


def test_http_client_keeps_stream_bytes_that_arrive_with_the_headers_of_an_upgrade_response() -> None:
    async def main() -> None:
        async with canned_server(b"HTTP/1.1 101 UPGRADED\r\nUpgrade: tcp\r\n\r\nfirst") as (address, sent):
            reader, writer = await send_request(address, "POST", "/attach", headers=UPGRADE)
            with contextlib.closing(writer):
                assert await read_head(reader) == (101, {"upgrade": "tcp"})
                assert await reader.read() == b"first"
        assert sent[0].startswith(b"POST /attach HTTP/1.1\r\n")

    asyncio.run(main())


@pytest.mark.parametrize("response", [b"", b"HTTP/1.0 200 OK\r\n", b"\r\n\r\n", b"HTTP/1.0 fine\r\n\r\n", None])
def test_fetch_raises_os_error_for_a_malformed_or_missing_response(response: bytes | None) -> None:
    async def main() -> None:
        async with canned_server(response) as (address, _):
            with pytest.raises(TimeoutError if response is None else ConnectionError):
                await fetch(address, "GET", "/x", timeout_seconds=0.05 if response is None else 10)

    asyncio.run(main())


def test_open_socket_raises_os_error_for_an_unusable_address(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        asyncio.run(open_socket(f"unix://{tmp_path}/missing"))
    with pytest.raises(OSError, match="invalid address"):
        asyncio.run(open_socket("tcp://127.0.0.1:port"))
