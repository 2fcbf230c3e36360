"""Fits tables and sentences to the terminal without dropping text. Output to a pipe or a file is left as it is. No I/O."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar

COLUMNS = ContextVar("columns", default=0)
"""The width of the terminal, or 0 for no limit."""

_WORD = re.compile(r" *(?:`[^`]*`|\S)+")
_INDENT = re.compile(r" *(?:\| )?")
_GAP = 2
_SENTENCES = ("MESSAGE", "ERROR", "WHY", "WHY NOT", "WHAT WOULD HELP", "SUBJECT")


@contextmanager
def limited_to(columns: int) -> Iterator[None]:
    token = COLUMNS.set(columns)
    try:
        yield
    finally:
        COLUMNS.reset(token)


def wrap(text: str) -> str:
    """Break long lines between words, and indent the continuations. A `command` stays whole, so that it can be copied."""
    width = COLUMNS.get()
    return "\n".join(part for line in text.split("\n") for part in _wrap_line(line, width)) if width else text


def _wrap_line(line: str, width: int) -> Iterator[str]:
    lead = _INDENT.findall(line)[0]
    indent, current = lead if "|" in lead else f"{lead}  ", lead
    for word in _WORD.findall(line[len(lead) :]):
        if len(current) + len(word) > width and current != lead:
            yield current
            current = indent + word.lstrip()
        else:
            current += word
    yield current


def narrow_table(headers: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Format a table that is too wide. Empty columns are left out. Then sentences, and after them the widest columns, move to
    lines below their rows until the rest fits.
    """
    widths = [max(len(line[column]) for line in (headers, *rows)) for column in range(len(headers))]
    kept = [column for column in range(len(headers)) if not rows or any(row[column] for row in rows)]
    movable = [column for column in kept[1:] if headers[column] != "NAME"]
    movable.sort(key=lambda column: (headers[column] in _SENTENCES, "STATE" not in headers[column], widths[column]))
    while movable and sum(widths[column] + _GAP for column in kept) - _GAP > COLUMNS.get():
        kept.remove(movable.pop())

    def aligned(row: Sequence[str]) -> str:
        return "".join(row[column].ljust(widths[column] + _GAP) for column in kept).rstrip()

    lines = [aligned(headers)]
    for row in rows:
        moved = [f"  {headers[column].lower()}: {cell}" for column, cell in enumerate(row) if cell and column not in kept]
        lines += (aligned(row), *([wrap("".join(moved))] if moved else ()))
    return "\n".join(lines)
