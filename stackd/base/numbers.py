"""Parsing of whole numbers in untrusted text.

`int()` raises for thousands of digits and for characters that `isdigit()` accepts, such as "²", and it returns numbers that no
record can store.
"""

from __future__ import annotations

INT64_MAX = 2**63 - 1
UINT64_MAX = 2**64 - 1
"""The largest integer that MessagePack, the encoding of stored records, can represent."""

_DIGITS_MAX = 640
"""Longest string of digits that `int()` converts however low Python's `int_max_str_digits` limit is set."""


def whole_number(text: str, least: int = 0, most: int = INT64_MAX) -> int | None:
    """Return the value of the decimal digits in `text`, or None if it has other characters or the value is out of range."""
    if len(text) > _DIGITS_MAX or not text.isdecimal():
        return None
    number = int(text)
    return number if least <= number <= most else None
