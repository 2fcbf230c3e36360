"""Parameter type for `--since` and `--until` options."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import click

from stackd.base.time import SECOND, Duration, Instant
from stackd.cli.core.options import DURATION


class SinceType(click.ParamType):  # type: ignore[type-arg]  # generic only since click 8.4
    """A time in the past: a duration (`10m`), or an RFC 3339 timestamp (`2026-05-01T12:00:00Z`; UTC if it has no zone)."""

    name = "time"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Duration | datetime:
        try:
            at = datetime.fromisoformat(str(value))
        except ValueError:
            return DURATION.convert(value, param, ctx)
        return at if at.tzinfo else at.replace(tzinfo=UTC)


SINCE = SinceType()


def since_ns(since: Duration | datetime | None, now: Instant) -> int:
    """Convert a `--since` value to nanoseconds since the epoch, or 0 if it is None."""
    if since is None:
        return 0
    if isinstance(since, datetime):
        return min(max(0, round(since.timestamp() * SECOND)), (1 << 63) - 1)
    return max(0, now - since)
