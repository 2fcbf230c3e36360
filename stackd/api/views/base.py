"""The base class, version and time format of the views."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import lru_cache

import msgspec

from stackd.base.time import MILLISECOND, SECOND, Instant

API_VERSION = "stackd/v1"


class View(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=False):
    """Base class of the representations of cluster objects that API clients see, which are JSON objects with snake_case
    keys.
    """


def rfc3339(at: Instant) -> str | None:
    """Format an instant as RFC 3339 in UTC, with milliseconds. Return None for 0, which means never."""
    if not at:
        return None
    seconds, rest = divmod(at, SECOND)
    return f"{_second(seconds)}.{rest // MILLISECOND:03d}Z"


@lru_cache(4096)
def _second(seconds: int) -> str:
    """Format the whole-second part of a timestamp. The result is cached because long lists have two timestamps per item but few
    distinct seconds.
    """
    return datetime.fromtimestamp(seconds, UTC).isoformat().removesuffix("+00:00")
