"""The list of all error codes: what each means, and what to do. It is a page for people (`errors.md`), read from there."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import msgspec

PAGE = Path(__file__).with_name("errors.md")

_ROW = re.compile(r"^\| `([a-z._]+)` \| (.*?) \|(?: (.*?))? ?\|$", re.MULTILINE)

_LINK = re.compile(r"\[([^]]*)\]\([^)]*\)")


class ErrorCode(msgspec.Struct, frozen=True):
    """`action` is what to do; "" where the message says it, or stackd handles the error by itself."""

    code: str
    when: str
    action: str = ""


def all_codes() -> Iterator[ErrorCode]:
    """In the order of the page, which is by subject."""
    text = _LINK.sub(r"\1", PAGE.read_text(encoding="utf-8"))
    return (ErrorCode(code, when, action) for code, when, action in _ROW.findall(text))
