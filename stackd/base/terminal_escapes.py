"""The escape sequences with which programs colour their output. `web/page/js/colours.js` has the same pattern."""

from __future__ import annotations

import re

_SEQUENCE = r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b\n]*(?:\x07|\x1b\\)|[ -/]*[0-~])"
_IN_TEXT = re.compile(_SEQUENCE)
_IN_BYTES = re.compile(_SEQUENCE.encode())


def without_escapes(text: str) -> str:
    """Return text as a terminal shows it. The lines stay the same in number."""
    return _IN_TEXT.sub("", text)


def bytes_without_escapes(data: bytes) -> bytes:
    return _IN_BYTES.sub(b"", data) if b"\x1b" in data else data
