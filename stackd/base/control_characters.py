"""Escaping of the characters that a terminal acts on instead of displaying."""

from __future__ import annotations

import re

_CONTROL = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\udc80-\udc9f]|\r(?!\n)")
"""C0 and C1 controls (also as undecoded bytes) and bidirectional overrides, except tabs and line endings."""


def escape_controls(text: str) -> str:
    """Replace control characters with visible escapes. The escapes are JSON's, so a JSON document keeps its value."""
    return _CONTROL.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def escape_line(text: str) -> str:
    """Escape control characters, and replace tabs and line endings with spaces."""
    return re.sub(r"\r?\n|\t", " ", escape_controls(text))
