"""Parser for the timestamps of Docker's API and log files."""

from __future__ import annotations

import re
from datetime import datetime
from functools import lru_cache

from stackd.base.time import SECOND, Instant

_TIME = re.compile(r"(?P<whole>[^.Z+]+)(?:\.(?P<fraction>\d{1,9}))?(?P<zone>Z|[+-]\d\d:\d\d)")


def parse_timestamp(text: str) -> Instant:
    """Parse an RFC 3339 timestamp with up to nine fractional digits. Docker's year 1, meaning never, becomes 0."""
    found = _TIME.fullmatch(text)
    if found is None or text.startswith("0001-"):
        return Instant(0)
    return Instant(_second(found["whole"] + found["zone"]) * SECOND + int((found["fraction"] or "").ljust(9, "0")))


@lru_cache(64)
def _second(text: str) -> int:
    """Parse a timestamp in whole seconds. The result is cached, because many log lines share the same second."""
    return int(datetime.fromisoformat(text).timestamp())
