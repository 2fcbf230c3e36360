"""Human-readable formatting of byte counts and durations."""

from __future__ import annotations

import re
from datetime import UTC, datetime

from stackd.base.time import SECOND, Instant

_NUMBER = re.compile(r"(?<!\S)([45]\d\d)\b(?! ?ms)|\d+|\s+")


def format_binary_size(size: int) -> str:
    """Format a byte count with a binary unit, such as "7.8GiB". Return "" for 0, which means unknown."""
    if not size:
        return ""
    value = float(size)
    for unit in ("B", "KiB", "MiB", "GiB"):
        if value < 1024:
            return f"{value:.4g}{unit}"
        value /= 1024
    return f"{value:.4g}TiB"


def format_exact_size(size: int) -> str:
    """Format a byte count for a stack file, in the largest unit that represents it exactly. Return "" for 0."""
    if not size:
        return ""
    for shift, unit in ((30, "G"), (20, "M"), (10, "K")):
        if size % (1 << shift) == 0:
            return f"{size >> shift}{unit}"
    return str(size)


def format_short_duration(seconds: float) -> str:
    """Format a duration compactly: "0.4s", "12s", "1m40s", "2h5m"."""
    if seconds < 10:
        return f"{seconds:.1f}s"
    whole = round(seconds)
    if whole < 60:
        return f"{whole}s"
    if whole < 3600:
        return f"{whole // 60}m{whole % 60}s"
    return f"{whole // 3600}h{whole % 3600 // 60}m"


def format_time(at: Instant) -> str:
    """Format an instant for a sentence: "2030-01-31 14:15:09 UTC"."""
    return f"{datetime.fromtimestamp(at // SECOND, UTC):%Y-%m-%d %H:%M:%S} UTC"


def describe_expiry(until: Instant, now: Instant) -> str:
    """Return "expires on 2030-01-31" or "expired on 2030-01-31", in UTC."""
    return f"{'expires' if until > now else 'expired'} on {datetime.fromtimestamp(until // SECOND, UTC).date()}"


def describe_principal(principal: str) -> str:
    """Return the name of an identity for use in a sentence: `certificate:ann` becomes `user ann`."""
    kind, _, name = principal.partition(":")
    return f"user {name}" if kind == "certificate" else principal


def without_numbers(text: str) -> str:
    """Reduce a program's output to what stays the same when it repeats: no times, counts or padding, but HTTP error codes."""
    return _NUMBER.sub(r"\1", text)
