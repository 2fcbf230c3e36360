"""Parsing of whole numbers in untrusted text.

`int()` raises for thousands of digits and for characters that `isdigit()` accepts, such as "²", and it returns numbers that no
record can store.
"""

from __future__ import annotations

INT64_MAX = 2**63 - 1
UINT64_MAX = 2**64 - 1
"""The largest integer that a record can store."""

_DIGITS_MAX = 640
"""Longest text that `int()` converts under every setting of the interpreter."""


def whole_number(text: str, least: int = 0, most: int = INT64_MAX) -> int | None:
    """Return the value of the decimal digits in `text`, or None if it has other characters or the value is out of range."""
    if len(text) > _DIGITS_MAX or not text.isdecimal():
        return None
    number = int(text)
    return number if least <= number <= most else None
