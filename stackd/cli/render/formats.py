"""Output formats: text tables, detail views and JSON documents. No I/O.

The JSON output is a stable interface: `apiVersion` and `kind` come first, lists are under `items`, and keys are snake_case.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from stackd.api.views import API_VERSION, WarningView
from stackd.base import truncation
from stackd.base.control_characters import escape_line
from stackd.cli.core.width import COLUMNS, narrow_table, wrap

_GAP = "   "


def table(headers: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Format a table with left-aligned columns, three spaces apart, and no trailing whitespace."""
    lines = [tuple(headers), *(tuple(map(escape_line, row)) for row in rows)]
    widths = [max(len(line[column]) for line in lines) for column in range(len(headers))]
    if 0 < COLUMNS.get() < sum(widths) + len(_GAP) * (len(widths) - 1):
        return narrow_table(headers, lines[1:])
    return "\n".join(_GAP.join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)).rstrip() for line in lines)


def format_details(lines: Mapping[str, str]) -> str:
    """Format aligned `Name: value` lines, omitting empty values."""
    width = max(map(len, lines)) + 2
    return wrap("\n".join(f"{f'{name}:':{width}} {value}" for name, value in lines.items() if value))


def truncate(text: str, width: int) -> str:
    """Collapse `text` to one line and truncate it to `width` characters with an ellipsis."""
    line = " ".join(text.split())
    return line if len(line) <= width else line[: width - 1] + "…"


def warning_lines(warnings: Iterable[WarningView]) -> list[str]:
    """Format each warning with its hint."""
    lines = []
    for warning in warnings:
        hint = f"\n  hint: {warning.hint}" if warning.hint else ""
        lines.append(wrap(f"warning: {warning.message}{hint}"))
    return lines


def truncate_middle(text: str, width: int) -> str:
    """Collapse `text` to one line and shorten it to `width` characters by cutting out the middle. On a terminal it stays whole,
    because tables wrap there.
    """
    line = " ".join(text.split())
    return line if COLUMNS.get() else truncation.truncate_middle(line, width)


def list_document(kind: str, items: Iterable[object]) -> str:
    """Format a list as an indented JSON document."""
    return _json({"apiVersion": API_VERSION, "kind": kind, "items": list(items)})


def document(kind: str, record: object) -> str:
    """Format an API response object or a mapping as an indented JSON document."""
    return _json({"apiVersion": API_VERSION, "kind": kind} | msgspec.to_builtins(record))


def json_line(item: object) -> str:
    """Format an item as one line of JSON, for streaming output."""
    return msgspec.json.encode(item).decode()


def _json(value: object) -> str:
    return msgspec.json.format(msgspec.json.encode(value), indent=2).decode()
