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
"""Gzip level. For 1,000 tasks, the output is 5% smaller than at the default level in about the same time; level 8 takes twice
as long.
"""

SMALL_BYTES = 512
"""Responses smaller than this aren't compressed, because it would save nothing."""

_GZIP = 16 + zlib.MAX_WBITS


def packed(head: RequestHead, response: Response) -> Response:
    """Compress a response if the request accepts gzip. A streaming body is flushed after every chunk."""
    if "gzip" not in head.headers.get("accept-encoding", ""):
        return response
    headers = {**response.headers, "Content-Encoding": "gzip", "Vary": "Accept-Encoding"}
    if not isinstance(response.body, bytes):
        return replace(response, body=_flowing(response.body), headers=headers)
    if len(response.body) < SMALL_BYTES:
        return response
    return replace(response, body=_squeezed(response.body), headers=headers)


@functools.lru_cache(maxsize=64)  # the static files are the same for every user
def _squeezed(body: bytes) -> bytes:
    return gzip.compress(body, LEVEL, mtime=0)


async def _flowing(pieces: AsyncGenerator[bytes, None]) -> AsyncGenerator[bytes, None]:
    squeeze = zlib.compressobj(LEVEL, wbits=_GZIP)
    async with aclosing(pieces):
        async for piece in pieces:
            yield squeeze.compress(piece) + squeeze.flush(zlib.Z_SYNC_FLUSH)
    yield squeeze.flush()
