"""Parameter type for `--since` and `--until` options."""

from __future__ import annotations

import re
from datetime import UTC, date, datetime, time
from typing import Any

import click

from stackd.base.time import DAY, SECOND, Duration, Instant
from stackd.cli.core.options import DURATION

PastTime = Duration | datetime | time

_TIME_OF_DAY = re.compile(r"\d\d?:\d\d.*")


class SinceType(click.ParamType[PastTime]):
    """A time in the past: a duration (`10m`), a time of day (`12:33`) or an RFC 3339 timestamp. Without a zone, it is UTC."""

    name = "time"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> PastTime:
        text = str(value)
        at: datetime | time
        if _TIME_OF_DAY.fullmatch(text):
            try:
                at = time.fromisoformat(f"0{text}" if text[1] == ":" else text)
            except ValueError:
                self.fail(f'"{text}" is not a time of day, such as 12:33 or 14:33+02:00', param, ctx)
        else:
            try:
                at = datetime.fromisoformat(text)
            except ValueError:
                return DURATION.convert(value, param, ctx)
        return at if at.tzinfo else at.replace(tzinfo=UTC)


SINCE = SinceType()


def time_range(since: PastTime | None, until: PastTime | None, now: Instant) -> tuple[int, int]:
    """Convert `--since` and `--until` to nanoseconds since the epoch, with 0 for an open end. Raises UsageError.

    A time of day is its latest occurrence: before now or, for `since`, before an `until` of another kind. After `since`, it is
    the next one.
    """
    end = 0 if until is None else max(1, _nanoseconds(until, now))
    is_end_fixed = end and isinstance(since, time) and not isinstance(until, time)
    begin = 0 if since is None else _nanoseconds(since, min(end, now) if is_end_fixed else now)
    if since is not None and isinstance(until, time):
        end = _nanoseconds(until, min(begin, now) + DAY - 1)
    if 0 < end < begin:
        raise click.UsageError("--until is earlier than --since")
    return begin, end


def _nanoseconds(at: PastTime, now: int) -> int:
    if isinstance(at, time):
        on_first_day = round(datetime.combine(date(1970, 1, 1), at).timestamp() * SECOND)
        return max(0, now - (now - on_first_day) % DAY)
    if isinstance(at, datetime):
        return min(max(0, round(at.timestamp() * SECOND)), (1 << 63) - 1)
    return max(0, now - at)
