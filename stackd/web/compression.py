"""Answers in fewer bytes, for browsers that take them so: a phone has all of a large cluster in a few packets."""

from __future__ import annotations

import functools
import gzip
import zlib
from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import replace

from stackd.http.messages import Head, Response

LEVEL = 7
"""For a thousand tasks: 5 % less than the default level in about the same time. The next one takes twice as long."""

SMALL_BYTES = 512
"""Nothing is gained below this."""

_GZIP = 16 + zlib.MAX_WBITS


def packed(head: Head, response: Response) -> Response:
    """The answer as the request's browser takes it. What comes piece by piece is sent on with each piece."""
    if "gzip" not in head.headers.get("accept-encoding", ""):
        return response
    headers = {**response.headers, "Content-Encoding": "gzip", "Vary": "Accept-Encoding"}
    if not isinstance(response.body, bytes):
        return replace(response, body=_flowing(response.body), headers=headers)
    if len(response.body) < SMALL_BYTES:
        return response
    return replace(response, body=_squeezed(response.body), headers=headers)


@functools.lru_cache(maxsize=64)  # the page's files, which are the same for everybody
def _squeezed(body: bytes) -> bytes:
    return gzip.compress(body, LEVEL, mtime=0)


async def _flowing(pieces: AsyncGenerator[bytes, None]) -> AsyncGenerator[bytes, None]:
    squeeze = zlib.compressobj(LEVEL, wbits=_GZIP)
    async with aclosing(pieces):
        async for piece in pieces:
            yield squeeze.compress(piece) + squeeze.flush(zlib.Z_SYNC_FLUSH)
    yield squeeze.flush()
