"""Parsers for Docker's log format: HTTP chunks contain frames, and each frame has a timestamp and all or part of a line.

The parsers are pure. They accept data in pieces of any size, and return the items that are complete.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

Frame = tuple[int, bytes]
"""A log frame: the stream (1 is stdout, 2 is stderr) and `TIME TEXT`. A partial line has no trailing newline."""

FRAME_BYTES = 16384
"""Length at which Docker splits a line into frames, each with a timestamp."""

_HEADER_BYTES = 8
_TIME_BYTES = len(b"2026-05-01T12:00:00.000000000Z ")


class ChunkedDecoder:
    """An incremental decoder for chunked transfer encoding (RFC 9112, 7.1). `ended` is set after the last chunk."""

    def __init__(self) -> None:
        self._rest = b""
        self.ended = False

    def feed(self, data: bytes) -> bytes:
        """Feed in `data`, and return the content of all completed chunks. Raises ValueError for an invalid chunk."""
        data, begin = self._rest + data, 0
        found = []
        while (line_end := data.find(b"\r\n", begin)) >= 0:
            size = int(data[begin:line_end].partition(b";")[0], 16)
            if not size:
                self.ended = True
                break
            content = line_end + 2
            if content + size + 2 > len(data):
                break
            found.append(data[content : content + size])
            begin = content + size + 2
        self._rest = data[begin:]
        return b"".join(found)


def parse_frames(pieces: Iterable[bytes]) -> Iterator[list[Frame]]:
    """Parse Docker's multiplexed stream. A frame header has the stream number, three zero bytes and a big-endian 32-bit
    length.
    """
    rest = b""
    for piece in pieces:
        data, begin = rest + piece, 0
        frames = []
        while (text := begin + _HEADER_BYTES) <= len(data):
            end = text + int.from_bytes(data[begin + 4 : text], "big")
            if end > len(data):
                break
            frames.append((data[begin], data[text:end]))
            begin = end
        rest = data[begin:]
        yield frames


def terminal_frames(pieces: Iterable[bytes]) -> Iterator[list[Frame]]:
    """Split the log of a container with a TTY into lines. Such a log has no frame headers, and its lines end with CRLF."""
    rest, longest = b"", _TIME_BYTES + FRAME_BYTES
    for piece in pieces:
        data, begin = rest + piece, 0
        frames = []
        while True:
            end = data.find(b"\n", begin, begin + longest + 2) + 1 or begin + longest
            if end > len(data):
                break
            frames.append((1, data[begin:end].replace(b"\r\n", b"\n")))
            begin = end
        rest = data[begin:]
        yield frames
    if rest:
        yield [(1, rest)]
