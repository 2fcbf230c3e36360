"""Truncation of long strings."""

from __future__ import annotations


def truncate_middle(text: str, limit: int) -> str:
    """Truncate `text` to `limit` characters by replacing its middle with an ellipsis.

    Both ends are kept because an error message starts with the location and ends with the cause.
    """
    head = limit // 3
    return text if len(text) <= limit else f"{text[:head]}…{text[head + 1 - limit :]}"


def truncate_end(text: str, limit: int) -> str:
    """Truncate `text` to `limit` characters, of which the last is an ellipsis."""
    return text if len(text) <= limit else f"{text[: limit - 1]}…"
