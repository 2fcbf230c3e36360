"""Sends one GET request over an open connection, and reads only the status of its response. Failures are raised as OSError."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Mapping

_STATUS_LINE = re.compile(rb"HTTP/1\.\d +(\d{3})\s")
_FINAL_STATUSES = range(200, 1000)
_MESSAGES_MAX = 200
"""Most reads, or lines of informational responses, that may precede the response."""
_READ_BYTES = 16_384


async def get_status(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, path: str, headers: Mapping[str, str]) -> int:
    """Return the final status of an HTTP/1.1 request. `headers` must have `Host`."""
    lines = [f"GET {path} HTTP/1.1", *map(": ".join, headers.items()), "Connection: close"]
    writer.write("\r\n".join(lines).encode() + b"\r\n\r\n")
    for _ in range(_MESSAGES_MAX):
        try:
            line = await reader.readuntil()
        except EOFError, asyncio.LimitOverrunError:
            break
        found = _STATUS_LINE.match(line)
        if found is not None and int(found[1]) in _FINAL_STATUSES:
            return int(found[1])
    raise ConnectionError("incomplete or malformed HTTP response")


async def get_http2_status(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, path: str, headers: Mapping[str, str]
) -> int:
    """Return the final status of an HTTP/2 request. `headers` must have `Host`."""
    from h2 import connection, events, exceptions  # imported lazily: few services speak HTTP/2

    scheme = "https" if writer.get_extra_info("ssl_object") else "http"
    fields = {":method": "GET", ":scheme": scheme, ":authority": headers["Host"], ":path": path}
    fields |= {name.lower(): value for name, value in headers.items() if name != "Host"}
    client = connection.H2Connection()
    try:
        client.initiate_connection()
        client.send_headers(1, list(fields.items()), end_stream=True)
        for _ in range(_MESSAGES_MAX):
            writer.write(client.data_to_send())
            if not (data := await reader.read(_READ_BYTES)):
                break
            for event in client.receive_data(data):
                if isinstance(event, events.StreamReset):
                    raise ConnectionError("the HTTP/2 stream was reset")
                if isinstance(event, events.ResponseReceived):
                    return int(dict(event.headers)[b":status"])
    except (exceptions.H2Error, ValueError) as error:
        raise ConnectionError("incomplete or malformed HTTP/2 response") from error
    raise ConnectionError("no final HTTP/2 response")
