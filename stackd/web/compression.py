"""Gzip compression of dashboard responses, so that a large cluster loads quickly on a mobile connection."""

from __future__ import annotations

import functools
import gzip
import zlib
from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import replace

from stackd.http.messages import RequestHead, Response

LEVEL = 7
"""Gzip compression level for web dashboard responses. For the state of a cluster with 1,000 tasks, the output is 5% smaller
than at the default level in about the same time; level 8 takes twice as long.
"""

MIN_COMPRESS_BYTES = 512
"""Responses smaller than this aren't compressed, because it would save nothing."""

_GZIP = 16 + zlib.MAX_WBITS


def compress_response(head: RequestHead, response: Response) -> Response:
    """Compress a response if the request accepts gzip. A streaming body is flushed after every chunk."""
    if "gzip" not in head.headers.get("accept-encoding", ""):
        return response
    headers = {**response.headers, "Content-Encoding": "gzip", "Vary": "Accept-Encoding"}
    if not isinstance(response.body, bytes):
        return replace(response, body=_compress_stream(response.body), headers=headers)
    if len(response.body) < MIN_COMPRESS_BYTES:
        return response
    return replace(response, body=_compress_bytes(response.body), headers=headers)


@functools.lru_cache(maxsize=64)  # the static files are the same for every user
def _compress_bytes(body: bytes) -> bytes:
    return gzip.compress(body, LEVEL, mtime=0)


async def _compress_stream(chunks: AsyncGenerator[bytes]) -> AsyncGenerator[bytes]:
    compressor = zlib.compressobj(LEVEL, wbits=_GZIP)
    async with aclosing(chunks):
        async for chunk in chunks:
            yield compressor.compress(chunk) + compressor.flush(zlib.Z_SYNC_FLUSH)
    yield compressor.flush()
