"""Moments in the past as people type them."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import click

from stackd.base.time import SECOND, Duration, Instant
from stackd.cli.core.options import DURATION


class SinceType(click.ParamType):  # type: ignore[type-arg]  # generic only since click 8.4
    """A time: how long ago (`10m`), or an RFC 3339 time (`2026-05-01T12:00:00Z`, UTC where no zone is given)."""

    name = "time"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Duration | datetime:
        try:
            at = datetime.fromisoformat(str(value))
        except ValueError:
            return DURATION.convert(value, param, ctx)
        return at if at.tzinfo else at.replace(tzinfo=UTC)


SINCE = SinceType()


def since_ns(since: Duration | datetime | None, now: Instant) -> int:
    """That moment; 0 if none was named."""
    if since is None:
        return 0
    if isinstance(since, datetime):
        return round(since.timestamp() * SECOND)
    return max(0, now - since)
