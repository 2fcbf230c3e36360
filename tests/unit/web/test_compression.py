"""Tests of gzip compression of dashboard responses."""

from __future__ import annotations

import asyncio
import gzip
import zlib
from collections.abc import AsyncGenerator

from stackd.http.messages import RequestHead, Response
from stackd.web.compression import compress_response


def request_head(encoding: str) -> RequestHead:
    return RequestHead(method="GET", path="/", query="", headers={"accept-encoding": encoding}, raw=b"")


def test_response_is_compressed_only_if_the_client_accepts_gzip() -> None:
    response = Response(200, b"stackd " * 1000, {"Content-Type": "text/css"})
    assert compress_response(request_head("br"), response) is response
    small = compress_response(request_head("br, gzip"), response)
    assert gzip.decompress(small.body) == response.body  # type: ignore[arg-type]  # the body is bytes
    assert small.headers["Content-Encoding"] == "gzip"
    assert "Content-Encoding" not in compress_response(request_head("gzip"), Response(200, b"{}")).headers


def test_compressed_stream_is_flushed_after_each_chunk() -> None:
    async def pieces() -> AsyncGenerator[bytes]:
        yield b"data: one\n\n"
        yield b"data: two\n\n"

    async def read() -> list[bytes]:
        response = compress_response(request_head("gzip"), Response(200, pieces()))
        reader = zlib.decompressobj(wbits=31)
        assert not isinstance(response.body, bytes)
        return [reader.decompress(piece) async for piece in response.body]

    assert asyncio.run(read()) == [b"data: one\n\n", b"data: two\n\n", b""]
