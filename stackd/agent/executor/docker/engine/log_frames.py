"""The form in which the engine sends a log: HTTP chunks, in them frames, in each a time and a line or a part of one.

Pure: bytes in pieces of any size go in, whatever is complete comes out.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.agent.executor.monitor.log_file import LINE_BYTES

Frame = tuple[int, bytes]
"""1 for stdout or 2 for stderr, and `TIME TEXT`; text that doesn't end a line has no newline at its end."""

_HEADER_BYTES = 8
_TIME_BYTES = len(b"2026-05-01T12:00:00.000000000Z ")


class Chunks:
    """Takes the chunks of a response apart (RFC 9112, 7.1). `ended` once the last one has come."""

    def __init__(self) -> None:
        self._rest = b""
        self.ended = False

    def content(self, data: bytes) -> bytes:
        """What is complete with `data`. Raises ValueError on what is no chunk."""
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


def frames_of(pieces: Iterable[bytes]) -> Iterator[list[Frame]]:
    """Frames of the attach format: one byte for the stream, three of nothing, four for the length, big-endian."""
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
    """What a terminal showed has no frames, and ends lines with a carriage return as well."""
    rest, longest = b"", _TIME_BYTES + LINE_BYTES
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
