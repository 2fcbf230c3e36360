"""Parsers for the formats of log files. Pure.

A search skips most lines, so a parser returns the texts of all lines at once, and builds a `LogLine` only on request.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

import msgspec

from stackd.agent.executor.log_files import LogFormat
from stackd.agent.executor.monitor.log_file import LINE_BYTES
from stackd.api.agent.logs import LogLine
from stackd.base.time import Instant
from stackd.util.timestamps import parse_timestamp

_LINE = re.compile(rb"^(\d{1,19}) ([oe]) (.*)\n", re.MULTILINE)
_STREAMS = {b"o": "stdout", b"e": "stderr"}


class ParsedLines(NamedTuple):
    """The `texts` of some log lines, and a function that returns the complete line at an index."""

    texts: Sequence[bytes]
    line: Callable[[int], LogLine]


class _Entry(msgspec.Struct, gc=False):
    """One entry in a log file of Docker's `json-file` driver. `log` lacks its newline if the line continues in the stream's
    next entry.
    """

    log: str
    stream: str
    time: str


_json = msgspec.json.Decoder(_Entry)


def parse_chunks(chunks: Iterable[bytes], log_format: LogFormat) -> Iterator[ParsedLines]:
    """Parse consecutive chunks of a log, each of which ends with a newline. Damaged lines, as a crash leaves them, are
    skipped.
    """
    if log_format is LogFormat.LINES:
        return map(_parse_lines, chunks)
    return _parse_json(chunks, "\r\n" if log_format is LogFormat.JSON_TERMINAL else "\n")


def format_lines(lines: Iterable[LogLine]) -> bytes:
    """Return log lines in the format `LogFormat.LINES`."""
    return b"".join(b"%d %s %s\n" % (line.at, b"e" if line.stream == "stderr" else b"o", line.line) for line in lines)


def _parse_lines(chunk: bytes) -> ParsedLines:
    rows = _LINE.findall(chunk)

    def line(index: int) -> LogLine:
        at, stream, text = rows[index]
        return LogLine(at=Instant(int(at)), stream=_STREAMS[stream], line=text)

    return ParsedLines([row[2] for row in rows], line)


def _parse_json(chunks: Iterable[bytes], newline: str) -> Iterator[ParsedLines]:
    unfinished: dict[str, _Entry] = {}
    for chunk in chunks:
        entries = _decode(chunk)
        text = "".join([entry.log for entry in entries])
        if unfinished or text.count("\n") != len(entries):
            entries = list(_join_split_lines(entries, unfinished))
            text = "".join([entry.log for entry in entries])
        yield _lines_of(entries, text, newline)
    yield _lines_of(list(unfinished.values()), "".join(f"{entry.log}\n" for entry in unfinished.values()), newline)


def _join_split_lines(entries: Iterable[_Entry], unfinished: dict[str, _Entry]) -> Iterator[_Entry]:
    """Join the Docker log entries that hold parts of one long line, and yield one entry per complete line. The start of each
    stream's next line is left in `unfinished`.
    """
    for entry in entries:
        if before := unfinished.pop(entry.stream, None):
            entry.log = before.log + entry.log
        if entry.log.endswith("\n") or len(entry.log) >= LINE_BYTES:
            entry.log = entry.log.removesuffix("\n").replace("\n", " ") + "\n"
            yield entry
        else:
            unfinished[entry.stream] = entry


def _decode(chunk: bytes) -> list[_Entry]:
    try:
        return _json.decode_lines(chunk)
    except msgspec.DecodeError, UnicodeError:
        rows = chunk.splitlines()
        return [entry for row in rows for entry in _decode(row)] if len(rows) > 1 else []


def _lines_of(entries: Sequence[_Entry], text: str, newline: str) -> ParsedLines:
    """Convert Docker log `entries` to parsed lines, given their concatenated `text`, which has one newline per entry."""
    *texts, _ = text.replace(newline, "\n").encode().split(b"\n")

    def line(index: int) -> LogLine:
        entry = entries[index]
        return LogLine(at=parse_timestamp(entry.time), stream=entry.stream, line=texts[index])

    return ParsedLines(texts, line)
