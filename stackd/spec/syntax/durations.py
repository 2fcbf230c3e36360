"""Writes durations as a stack file has them. `shorthand.duration` reads them."""

from __future__ import annotations

from stackd.base.time import HOUR, MILLISECOND, MINUTE, SECOND

_UNITS = ((HOUR, "h"), (MINUTE, "m"))
_SMALL_UNITS = ((MILLISECOND, "ms"), (1000, "µs"), (1, "ns"))


def duration_text(nanoseconds: int) -> str:
    """Format a duration as Go does: `1m30s`, `500ms`, `1h0m0s`."""
    if not nanoseconds:
        return "0s"
    if nanoseconds < 0:
        return f"-{duration_text(-nanoseconds)}"
    if nanoseconds < SECOND:
        unit, name = next((unit, name) for unit, name in _SMALL_UNITS if nanoseconds >= unit)
        return f"{_decimal(nanoseconds, unit)}{name}"
    text, rest = "", nanoseconds
    for unit, name in _UNITS:
        if nanoseconds >= unit:
            text += f"{rest // unit}{name}"
            rest %= unit
    return f"{text}{_decimal(rest, SECOND)}s"


def _decimal(amount: int, unit: int) -> str:
    """Format `amount` divided by `unit` as a decimal without trailing zeros."""
    whole, rest = divmod(amount, unit)
    digits = str(unit + rest)[1:].rstrip("0") if rest else ""
    return f"{whole}.{digits}" if digits else str(whole)
