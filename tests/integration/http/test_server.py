"""HTTP server tests over real sockets, with well-behaved, slow and malformed clients."""

from __future__ import annotations

import asyncio
import logging
import socket
import struct
from collections.abc import AsyncGenerator
from dataclasses import dataclass, field

import pytest

from stackd.http import server, stream
from stackd.http.messages import Request, Response
from stackd.http.routes import Route, Routes
from stackd.http.server import Limits, serve_tcp
from tests.support.clients.raw_http import SECONDS, Client, connected, talk

LARGE = 20_000_000
"""A response size that exceeds the kernel's socket buffers."""

SHORT = Limits(head_seconds=1.0, idle_seconds=0.2, stalled_seconds=0.2)


async def hello(_request: Request) -> Response:
    return Response(body=b"hello")


async def echo(request: Request) -> Response:
    return Response(body=await request.body(1000))


async def echo_in_pieces(request: Request) -> Response:
    received = [piece async for piece in read_chunks(request)]

    async def pieces() -> AsyncGenerator[bytes]:
        for piece in received:
            yield piece
            yield b""

    return Response(body=pieces())


async def read_chunks(request: Request) -> AsyncGenerator[bytes]:
    while piece := await request.read():
        yield piece


async def broken(_request: Request) -> Response:
    raise RuntimeError("secret")


async def unsendable(_request: Request) -> Response:
    return Response(headers={"X-A": "a\r\nSet-Cookie: b"})


async def fail_mid_stream(_request: Request) -> Response:
    async def pieces() -> AsyncGenerator[bytes]:
        yield b"half"
        raise RuntimeError("secret")

    return Response(body=pieces())


async def large(_request: Request) -> Response:
    return Response(body=bytes(LARGE))


ROUTES = Routes(
    Route("GET", "/", hello),
    Route("POST", "/echo", echo),
    Route("POST", "/pieces", echo_in_pieces),
    Route("GET", "/pieces", echo_in_pieces),
    Route("GET", "/broken", broken),
    Route("GET", "/unsendable", unsendable),
    Route("GET", "/breaks-off", fail_mid_stream),
    Route("GET", "/large", large),
)


def get(path: str = "/", *headers: str) -> bytes:
    return "\r\n".join([f"GET {path} HTTP/1.1", "Host: h", *headers, "\r\n"]).encode()


def post(path: str, *headers: str) -> bytes:
    return get(path, *headers).replace(b"GET", b"POST", 1)


@dataclass
class EndlessHandlers:
    """Handlers that never finish, with events that signal their start and cancellation."""

    begun: asyncio.Event = field(default_factory=asyncio.Event)
    cancelled: asyncio.Event = field(default_factory=asyncio.Event)

    async def wait(self, _request: Request) -> Response:
        try:
            self.begun.set()
            await asyncio.Event().wait()
            raise AssertionError
        finally:
            self.cancelled.set()

    async def follow(self, _request: Request) -> Response:
        async def news() -> AsyncGenerator[bytes]:
            try:
                while True:
                    yield b"news\n"
                    self.begun.set()
                    await asyncio.sleep(0.01)
            finally:
                self.cancelled.set()

        return Response(body=news())


# -- keep-alive and pipelining


def test_http_server_reuses_a_connection_for_several_requests() -> None:
    async def scenario(client: Client) -> None:
        for _ in range(3):
            await client.send(get())
            status, headers, body = await client.response()
            assert (status, body) == (200, b"hello")
            assert "Connection" not in headers
            assert headers["Date"].endswith(" GMT")

    talk(ROUTES, scenario)


def test_http_server_responds_to_pipelined_requests_in_order() -> None:
    async def scenario(client: Client) -> list[bytes]:
        words = [b"one", b"two", b"three"]
        await client.send(b"".join(post("/echo", f"Content-Length: {len(word)}") + word for word in words) + get("/nowhere"))
        return [(await client.response())[2] for _ in words] + [(await client.response())[0]]

    assert talk(ROUTES, scenario) == [b"one", b"two", b"three", 404]


def test_http_server_supports_chunked_requests_and_responses() -> None:
    async def scenario(client: Client) -> None:
        await client.send(post("/pieces", "Transfer-Encoding: chunked") + b"5\r\nhello\r\n6\r\n worl")
        await client.send(b"d\r\n0\r\n\r\n" + get())
        status, headers, body = await client.response()
        assert (status, headers["Transfer-Encoding"], body) == (200, "chunked", b"hello world")
        assert (await client.response())[2] == b"hello"

    talk(ROUTES, scenario)


def test_http_1_0_client_gets_an_unchunked_body_followed_by_eof() -> None:
    async def scenario(client: Client) -> bytes:
        await client.send(b"POST /pieces HTTP/1.0\r\nContent-Length: 5\r\n\r\nhello")
        return await client.rest()

    head, _, body = talk(ROUTES, scenario).partition(b"\r\n\r\n")
    assert body == b"hello"
    assert b"chunked" not in head


def test_head_response_has_no_body() -> None:
    async def scenario(client: Client) -> None:
        for path, header in (("/", "Content-Length"), ("/pieces", "Transfer-Encoding")):
            await client.send(get(path).replace(b"GET", b"HEAD"))
            status, headers, _ = await client.response(has_body=False)
            assert status == 200
            assert header in headers
        await client.send(get())
        assert (await client.response())[2] == b"hello"

    talk(ROUTES, scenario)


def test_http_server_sends_100_continue_only_if_the_handler_reads_the_body() -> None:
    async def scenario(client: Client) -> None:
        await client.send(post("/echo", "Content-Length: 5", "Expect: 100-continue"))
        assert await client.reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
        await client.send(b"hello")
        assert (await client.response())[2] == b"hello"
        await client.send(post("/nowhere", "Content-Length: 5", "Expect: 100-continue"))
        status, headers, _ = await client.response()
        assert (status, headers["Connection"]) == (404, "close")

    talk(ROUTES, scenario)


# -- error responses


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        (get("/nowhere"), 404),
        (post("/"), 405),
        (b"nonsense\r\n\r\n", 400),
        (get("/", "X-A: " + "x" * 1_000_000), 431),
        (post("/echo", "Content-Length: 1000000") + bytes(1_000_000), 413),
        (post("/echo", "Transfer-Encoding: chunked") + b"fff\r\n" + bytes(0xFFF) + b"\r\n", 413),
        (post("/echo", "Transfer-Encoding: chunked") + b"x\r\n", 400),
        (post("/echo", "Transfer-Encoding: gzip"), 501),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", 400),
    ],
)
def test_invalid_http_request_gets_an_error_status_and_a_text_body(request_: bytes, status: int) -> None:
    async def scenario(client: Client) -> None:
        await client.send(request_)
        found, headers, body = await client.response()
        assert found == status
        assert body.endswith(b"\n")
        assert headers["Content-Type"] == "text/plain; charset=utf-8"
        assert status != 405 or headers["Allow"] == "GET, HEAD"

    talk(ROUTES, scenario)


@pytest.mark.parametrize("path", ["/broken", "/unsendable"])
def test_handler_exception_is_logged_and_returns_a_generic_500(path: str, caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(client: Client) -> None:
        await client.send(get(path) + get())
        status, headers, body = await client.response()
        assert (status, body) == (500, b"internal error; the daemon's log has the details\n")
        assert "X-A" not in headers
        assert (await client.response())[2] == b"hello"

    with caplog.at_level(logging.ERROR):
        talk(ROUTES, scenario)
    assert "Traceback" in caplog.text


def test_failed_streaming_response_omits_the_final_chunk(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(client: Client) -> bytes:
        await client.send(get("/breaks-off"))
        return await client.rest()

    with caplog.at_level(logging.ERROR):
        assert talk(ROUTES, scenario).endswith(b"\r\n\r\n4\r\nhalf\r\n")
    assert "secret" in caplog.text


# -- slow and disconnected clients


@pytest.mark.parametrize("said", [b"", b"GET / HT", get() + b"GET"])
def test_http_server_disconnects_a_client_that_stalls_in_the_request_head(said: bytes) -> None:
    async def scenario(client: Client) -> bytes:
        await client.send(said)
        return await client.rest()

    assert talk(ROUTES, scenario, SHORT).endswith(b"hello" if b"\r\n" in said else b"")


def test_stalled_request_body_returns_408() -> None:
    async def scenario(client: Client) -> int:
        await client.send(post("/echo", "Content-Length: 5") + b"hel")
        return (await client.response())[0]

    assert talk(ROUTES, scenario, SHORT) == 408


def test_a_listener_for_streams_keeps_a_slow_body_at_the_connection_limit() -> None:
    async def scenario() -> None:
        limits = Limits(connections=1, body_seconds=None)
        async with serve_tcp("127.0.0.1", 0, ROUTES, limits=limits) as port, connected(port) as slow:
            await slow.send(post("/echo", "Content-Length: 5", "Expect: 100-continue"))
            assert (await slow.response())[0] == 100
            async with connected(port) as other:
                assert await other.rest() == b""
            await slow.send(b"hello")
            assert (await slow.response())[2] == b"hello"

    asyncio.run(scenario())


def test_http_server_disconnects_a_client_that_does_not_read_the_response() -> None:
    async def scenario(client: Client) -> int:
        client.writer.transport.pause_reading()  # type: ignore[attr-defined]
        await client.send(get("/large"))
        async with asyncio.timeout(SECONDS):
            while any(task.get_name() == "http" for task in asyncio.all_tasks()):
                await asyncio.sleep(0.01)
        client.writer.transport.resume_reading()  # type: ignore[attr-defined]
        return len(await client.rest())

    assert talk(ROUTES, scenario, SHORT) < LARGE


def test_half_closed_client_still_receives_the_response() -> None:
    async def scenario(client: Client) -> bytes:
        await client.send(get("/large") + get())
        client.writer.write_eof()
        return await client.rest()

    assert talk(ROUTES, scenario).endswith(b"hello")


def test_half_closed_connection_stays_open_while_the_response_streams(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stream, "HALF_CLOSE_TIMEOUT_SECONDS", 1.0)

    async def scenario(client: Client) -> None:
        await client.send(get())
        client.writer.write_eof()
        begin = asyncio.get_running_loop().time()
        while asyncio.get_running_loop().time() < begin + 1.5:
            assert await client.reader.readline()

    talk(EndlessHandlers().follow, scenario)


@pytest.mark.parametrize("what", ["wait", "follow"])
@pytest.mark.parametrize("how", ["reset", "end"])
def test_handler_is_cancelled_when_the_client_disconnects(what: str, how: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stream, "HALF_CLOSE_TIMEOUT_SECONDS", 0.1)

    async def scenario() -> None:
        endless = EndlessHandlers()
        async with serve_tcp("127.0.0.1", 0, Routes(Route("GET", "/", getattr(endless, what)))) as port:
            async with connected(port) as client, asyncio.timeout(SECONDS):
                await client.send(get())
                await endless.begun.wait()
                if how == "reset":
                    client.writer.get_extra_info("socket").setsockopt(
                        socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
                    )
            async with asyncio.timeout(SECONDS):
                await endless.cancelled.wait()

    asyncio.run(scenario())


def test_client_disconnect_at_any_byte_leaks_no_asyncio_task() -> None:
    text = post("/echo", "Content-Length: 5") + b"hello" + get()

    async def scenario() -> None:
        async with serve_tcp("127.0.0.1", 0, ROUTES) as port:
            before = asyncio.all_tasks()
            for place in range(len(text) + 1):
                async with connected(port) as client:
                    await client.send(text[:place])
            async with asyncio.timeout(SECONDS):
                while asyncio.all_tasks() != before:
                    await asyncio.sleep(0.01)
            async with connected(port) as client:
                await client.send(get())
                assert (await client.response())[2] == b"hello"

    asyncio.run(scenario())


# -- connection limits and shutdown


def test_http_server_closes_the_longest_idle_connection_at_the_connection_limit() -> None:
    async def scenario() -> None:
        endless = EndlessHandlers()
        routes = Routes(Route("GET", "/", hello), Route("GET", "/wait", endless.wait))
        async with serve_tcp("127.0.0.1", 0, routes, limits=Limits(connections=3)) as port:
            busy, *others = [Client(*await asyncio.open_connection("127.0.0.1", port)) for _ in range(3)]
            await busy.send(get("/wait"))
            await endless.begun.wait()
            async with connected(port) as more:
                assert await others[0].rest() == b""
                for client in (others[1], more):
                    await client.send(get())
                    assert (await client.response())[0] == 200
                assert not endless.cancelled.is_set()
            for client in (busy, *others):
                client.writer.close()

    asyncio.run(scenario())


def test_a_thousand_idle_connections_do_not_block_a_request() -> None:
    async def scenario() -> None:
        async with serve_tcp("127.0.0.1", 0, ROUTES, limits=Limits(head_seconds=300)) as port:  # a busy host connects slowly
            silent = [await asyncio.open_connection("127.0.0.1", port) for _ in range(1000)]
            async with connected(port) as client:
                await client.send(get())
                assert (await client.response())[2] == b"hello"
            silent[0][1].write(get())
            assert (await Client(*silent[0]).response())[2] == b"hello"
            for _, writer in silent:
                writer.close()

    asyncio.run(scenario())


def test_http_server_shutdown_finishes_in_flight_responses_and_cancels_endless_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "STOP_SECONDS", 0.5)

    async def scenario() -> None:
        endless, ending, begun = EndlessHandlers(), asyncio.Event(), asyncio.Event()

        async def slow(_request: Request) -> Response:
            begun.set()
            await ending.wait()
            return Response(body=b"done")

        routes = Routes(Route("GET", "/slow", slow), Route("GET", "/wait", endless.wait))
        async with serve_tcp("127.0.0.1", 0, routes) as port:
            silent, busy, waiting = [Client(*await asyncio.open_connection("127.0.0.1", port)) for _ in range(3)]
            await busy.send(get("/slow"))
            await waiting.send(get("/wait"))
            await begun.wait()
            await endless.begun.wait()
            asyncio.get_running_loop().call_soon(ending.set)  # runs once shutdown has begun
        status, headers, body = await busy.response()
        assert (status, headers["Connection"], body) == (200, "close", b"done")
        assert endless.cancelled.is_set()
        assert await silent.rest() == await waiting.rest() == b""
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection("127.0.0.1", port)
        for client in (silent, busy, waiting):
            client.writer.close()

    asyncio.run(scenario())
