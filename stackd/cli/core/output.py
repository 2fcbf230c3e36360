"""Escapes control characters in CLI output, so that text received from the cluster can't manipulate the terminal.

While a command runs, all text written to stdout and stderr is escaped. A command that must print control characters writes
bytes to the stream's `buffer`, or text to `raw_stream`.
"""

from __future__ import annotations

import codecs
import io
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, TextIO, cast

from stackd.base.control_characters import escape_controls


class _EscapingStream:
    """A text stream that escapes control characters and otherwise behaves like `raw`."""

    def __init__(self, raw: TextIO) -> None:
        if isinstance(raw, io.TextIOWrapper) and codecs.lookup(raw.encoding).name == "ascii":
            raw.reconfigure(encoding="utf-8", errors="replace")  # click would bypass an ASCII stream and write to its buffer
        self.raw = raw

    def write(self, text: str) -> int:
        self.raw.write(escape_controls(text))
        return len(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.raw, name)


@contextmanager
def escaped_output() -> Iterator[None]:
    """Escape control characters in all text that is written to stdout and stderr inside the block."""
    streams = sys.stdout, sys.stderr
    sys.stdout, sys.stderr = (cast("TextIO", one and _EscapingStream(one)) for one in streams)  # a closed stream is None
    try:
        yield
    finally:
        sys.stdout, sys.stderr = streams


def raw_stream(*, err: bool = False) -> TextIO:
    """Return stdout (stderr if `err` is set) as a stream that doesn't escape control characters."""
    stream: object = sys.stderr if err else sys.stdout
    return stream.raw if isinstance(stream, _EscapingStream) else cast("TextIO", stream)
