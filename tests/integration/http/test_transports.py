"""HTTP server tests for Unix sockets, TLS and hijacked connections."""

from __future__ import annotations

import asyncio
import socket
import ssl
import threading
from pathlib import Path

import pytest
from cryptography import x509

from stackd.base.errors import Refused
from stackd.http.messages import Hijack, Request, Response
from stackd.http.server import serve_tcp, serve_unix
from stackd.http.stream import Stream
from stackd.util.http import tls_context
from tests.support.clients.raw_http import SECONDS, Client, connected, talk
from tests.support.pki.certificates import Authority, contexts


async def echo_client_identity(request: Request) -> Response:
    certificate = x509.load_der_x509_certificate(request.certificate)
    return Response(body=f"{certificate.subject.rfc4514_string()} at {request.address}".encode())


async def upgrade(request: Request) -> Hijack:
    """Imitate Docker's `exec`: read the body, echo raw bytes until the client's EOF, then write an exit message."""
    wanted = await request.body(1000)

    async def relay(stream: Stream) -> None:
        await stream.write(b"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n" + wanted)
        while data := await stream.read():
            await stream.write(data.upper())
        await asyncio.sleep(0.1)
        await stream.write(b"exit 0")

    return Hijack(relay)


UPGRADE = b"POST /exec HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: tcp\r\nContent-Length: 2\r\n\r\n{}early"


def test_hijacked_connection_carries_data_until_both_sides_close() -> None:
    async def scenario(client: Client) -> bytes:
        await client.send(UPGRADE)
        assert (
            await client.reader.readuntil(b"EARLY")
            == b"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n{}EARLY"
        )
        await client.send(b" and late")
        client.writer.write_eof()
        return await client.rest()

    assert talk(upgrade, scenario) == b" AND LATEexit 0"


def test_hijacking_handler_receives_the_raw_request_bytes() -> None:
    text = b"POST /build?x=1 HTTP/1.1\r\nhOST: h\r\nTransfer-Encoding: chunked\r\n\r\n3\r\ntar\r\n0\r\n\r\n"

    async def pass_on(request: Request) -> Hijack:
        async def relay(stream: Stream) -> None:
            passed = request.head.raw
            while data := await stream.read():
                passed += data
            await stream.write(passed)

        return Hijack(relay)

    async def scenario(client: Client) -> bytes:
        for byte in text:
            await client.send(bytes([byte]))
        client.writer.write_eof()
        return await client.rest()

    assert talk(pass_on, scenario) == text


def test_serve_unix_creates_an_owner_only_socket_and_removes_it_on_exit(tmp_path: Path) -> None:
    path = tmp_path / "http.sock"

    async def hello(request: Request) -> Response:
        return Response(body=f"hello {request.address!r}".encode())

    async def scenario() -> None:
        with socket.socket(socket.AF_UNIX) as dead:
            dead.bind(str(path))
        async with serve_unix(path, hello):
            assert path.stat().st_mode & 0o777 == 0o600
            client = Client(*await asyncio.open_unix_connection(path))
            await client.send(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
            assert (await client.response())[2] == b"hello ''"
            client.writer.close()
        assert not path.exists()
        with pytest.raises(Refused, match="missing"):
            async with serve_unix(tmp_path / "missing" / "http.sock", hello):
                pass

    asyncio.run(scenario())


def test_mtls_listener_requires_a_client_certificate_and_passes_it_to_the_handler(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    dial, accept = contexts(authority.certificate, *authority.issue("ann"))

    async def scenario() -> None:
        async with serve_tcp("127.0.0.1", 0, echo_client_identity, tls=accept) as port:
            async with connected(port, ssl=dial, server_hostname="localhost") as client:
                for _ in range(2):
                    await client.send(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
                    assert (await client.response())[2] == b"CN=ann at 127.0.0.1"
            anonymous = tls_context(authority.certificate.read_text())
            async with connected(port, ssl=anonymous, server_hostname="localhost") as client:
                await client.send(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
                with pytest.raises((ssl.SSLError, ConnectionError)):
                    await client.rest()
            async with connected(port) as client:
                await client.send(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
                assert b"HTTP" not in await client.rest()

    asyncio.run(scenario())


def test_tls_response_continues_after_the_client_half_closes(tmp_path: Path) -> None:
    """Go clients send `close_notify` and keep reading, which asyncio's TLS doesn't support."""
    authority = Authority(tmp_path)
    dial, accept = contexts(authority.certificate, *authority.issue("ann"))
    found: list[bytes] = []

    async def scenario() -> None:
        async with serve_tcp("127.0.0.1", 0, upgrade, tls=accept) as port:
            client = threading.Thread(target=lambda: found.append(request_and_half_close(port, dial)))
            client.start()
            async with asyncio.timeout(SECONDS):
                while client.is_alive():
                    await asyncio.sleep(0.01)

    asyncio.run(scenario())
    assert found[0].endswith(b"{}EARLYexit 0")


def request_and_half_close(port: int, context: ssl.SSLContext) -> bytes:
    """Send a request followed by close_notify, and return the response."""
    arrived, sealed, received = ssl.MemoryBIO(), ssl.MemoryBIO(), b""
    tls = context.wrap_bio(arrived, sealed, server_hostname="localhost")
    with socket.create_connection(("127.0.0.1", port), timeout=SECONDS) as connection:

        def until_done(step: object) -> bytes:
            while True:
                try:
                    return step()  # type: ignore[operator]
                except ssl.SSLWantReadError:
                    connection.sendall(sealed.read())
                    if not (data := connection.recv(65536)):
                        return b""
                    arrived.write(data)

        until_done(tls.do_handshake)
        tls.write(UPGRADE)
        with pytest.raises(ssl.SSLWantReadError):
            tls.unwrap()  # sends close_notify and waits for the server's
        connection.sendall(sealed.read())
        try:
            while True:
                received += until_done(lambda: tls.read(65536))
        except ssl.SSLZeroReturnError:  # the server's close_notify
            return received
