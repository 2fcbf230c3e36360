"""Sends one GET request over an open connection, and reads only the status of its response. Failures are raised as OSError.

The HTTP/2 part knows just enough for that (RFC 9113 and 7541): `:status` comes first, while the dynamic table is still empty.
"""

from __future__ import annotations

import asyncio
import io
import re
from collections.abc import Mapping

_STATUS_LINE = re.compile(rb"HTTP/1\.\d +(\d{3})\s")
_FINAL_STATUSES = range(200, 1000)
_MESSAGES_MAX = 200
"""Most frames, or lines of informational responses, that may precede the response."""

_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_HEADERS, _RESET, _SETTINGS = 1, 3, 4
_ACK, _END_STREAM, _END_HEADERS, _PADDED, _PRIORITY = 1, 1, 4, 8, 32
_FRAME_BYTES_MAX = 16_384
_NO_DYNAMIC_TABLE = bytes((0, 1, 0, 0, 0, 0))
_INDEXED_STATUSES = {8: 200, 9: 204, 10: 206, 11: 304, 12: 400, 13: 404, 14: 500}
_HUFFMAN_DIGITS = ("00000", "00001", "00010", "011001", "011010", "011011", "011100", "011101", "011110", "011111")
_HUFFMAN_STATUS = re.compile(f"({'|'.join(_HUFFMAN_DIGITS)})" * 3 + "1*")


async def get_status(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, path: str, headers: Mapping[str, str]) -> int:
    """Return the final status of an HTTP/1.1 request. `headers` must have `Host`."""
    lines = [f"GET {path} HTTP/1.1", *map(": ".join, headers.items()), "Connection: close"]
    writer.write("\r\n".join(lines).encode() + b"\r\n\r\n")
    for _ in range(_MESSAGES_MAX):
        try:
            line = await reader.readuntil()
        except (EOFError, asyncio.LimitOverrunError):
            break
        found = _STATUS_LINE.match(line)
        if found is not None and int(found[1]) in _FINAL_STATUSES:
            return int(found[1])
    raise ConnectionError("incomplete or malformed HTTP response")


async def get_http2_status(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, path: str, headers: Mapping[str, str]
) -> int:
    """Return the final status of an HTTP/2 request. `headers` must have `Host`."""
    scheme = "https" if writer.get_extra_info("ssl_object") else "http"
    fields = {":method": "GET", ":scheme": scheme, ":authority": headers["Host"], ":path": path}
    fields |= {name.lower(): value for name, value in headers.items() if name != "Host"}
    block = b"".join(b"\0" + _string(name) + _string(value) for name, value in fields.items())
    writer.write(_PREFACE + _frame(_SETTINGS, 0, 0, _NO_DYNAMIC_TABLE) + _frame(_HEADERS, _END_STREAM | _END_HEADERS, 1, block))
    try:
        for _ in range(_MESSAGES_MAX):
            kind, flags, payload = await _read_frame(reader)
            if kind == _RESET:
                raise ConnectionError("the HTTP/2 stream was reset")
            if kind == _SETTINGS and not flags & _ACK:
                writer.write(_frame(_SETTINGS, _ACK, 0, b""))
            if kind == _HEADERS and (status := _status_in(flags, payload)) in _FINAL_STATUSES:
                return status
    except (EOFError, LookupError, ValueError) as error:
        raise ConnectionError("incomplete or malformed HTTP/2 response") from error
    raise ConnectionError("no final HTTP/2 response")


def _frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3) + bytes((kind, flags)) + stream.to_bytes(4) + payload


async def _read_frame(reader: asyncio.StreamReader) -> tuple[int, int, bytes]:
    head = await reader.readexactly(9)
    length = int.from_bytes(head[:3])
    if length > _FRAME_BYTES_MAX:
        raise ValueError("the frame is too large")
    return head[3], head[4], await reader.readexactly(length)


def _string(text: str) -> bytes:
    """Encode a string of up to 16 KiB without compression."""
    data = text.encode()
    if len(data) < 0x7F:
        return bytes((len(data),)) + data
    high, low = divmod(len(data) - 0x7F, 0x80)
    return bytes((0x7F, 0x80 | low, high)) + data


def _status_in(flags: int, payload: bytes) -> int:
    """Decode the first field of a HEADERS frame. Raises LookupError or ValueError."""
    block = io.BytesIO(payload)
    if flags & _PADDED:
        block.read(1)
    if flags & _PRIORITY:
        block.read(5)
    while (first := block.read(1)[0]) & 0xE0 == 0x20:  # a new size of the dynamic table
        while first == 0x3F and block.read(1)[0] & 0x80:
            pass
    if first & 0x80:
        return _INDEXED_STATUSES[first & 0x7F]
    if not first & 0x0F:  # the name is spelled out
        block.read(block.read(1)[0] & 0x7F)
    length = block.read(1)[0]
    value = block.read(length & 0x7F)
    if not length & 0x80:
        return int(value)
    digits = _HUFFMAN_STATUS.fullmatch("".join(f"{byte:08b}" for byte in value))
    if digits is None:
        raise ValueError("the status is not a number")
    return int("".join(str(_HUFFMAN_DIGITS.index(code)) for code in digits.groups()))
