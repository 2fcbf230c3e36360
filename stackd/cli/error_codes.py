"""Loads the error codes, with their causes and remedies, from the reference page `errors.md`."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import msgspec

PAGE = Path(__file__).with_name("errors.md")

_ROW = re.compile(r"^\| `([a-z._]+)` \| (.*?) \|(?: (.*?))? ?\|$", re.MULTILINE)

_LINK = re.compile(r"\[([^]]*)\]\([^)]*\)")


class ErrorCode(msgspec.Struct, frozen=True):
    """An error code as `stackd explain` describes it. `when` is the cause. `action` is the remedy, or "" if the error message
    already gives it or stackd recovers automatically.
    """

    code: str
    when: str
    action: str = ""


def all_codes() -> Iterator[ErrorCode]:
    """Return all error codes in the order of `errors.md`, which groups them by subject."""
    text = _LINK.sub(r"\1", PAGE.read_text(encoding="utf-8"))
    return (ErrorCode(code, when, action) for code, when, action in _ROW.findall(text))
