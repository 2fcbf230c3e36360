"""Encoding of a transaction as the payload of a Raft log entry.

Large transactions are compressed. Rows are repetitive, so an entry that changes thousands of services shrinks to a tenth on
disk and on the wire. The first byte identifies the format: 0x93 for a MessagePack array of three, 0x78 for a zlib stream.
"""

from __future__ import annotations

import zlib

COMPRESSED_FROM_BYTES = 16 * 1024
"""Minimum size at which a log entry is compressed. For smaller ones, the usual case, compression costs more than it saves."""

CONTENT_BYTES_MAX = 64 * 1024 * 1024
"""Maximum decompressed size of a log entry, so that a corrupt entry cannot exhaust memory. Valid entries are far smaller."""

_ZLIB = b"\x78"
_LEVEL = 1


def pack(content: bytes) -> bytes:
    """Return the log entry for an encoded transaction, compressed if it is large. The output is deterministic."""
    return zlib.compress(content, _LEVEL) if len(content) >= COMPRESSED_FROM_BYTES else content


def unpack(entry: bytes) -> bytes:
    """Return the encoded transaction in a log entry. Raises ValueError if the compressed data is invalid."""
    if not entry.startswith(_ZLIB):
        return entry
    stream = zlib.decompressobj()
    try:
        content = stream.decompress(entry, CONTENT_BYTES_MAX)
    except zlib.error as exc:
        raise ValueError(f"cannot decompress the log entry: {exc}") from exc
    if not stream.eof or stream.unused_data:
        raise ValueError("the log entry is truncated, has trailing data, or is too large")
    return content
