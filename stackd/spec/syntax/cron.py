"""Parses and evaluates cron schedules such as `30 3 * * mon-fri` and `@daily`, with cronsim.

A time that a daylight saving change skips or repeats fires once, unless the schedule is for every hour: that one keeps its
intervals. As in cron, if both the day of the month and the weekday are restricted, a day matches if either one does.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime
from functools import lru_cache
from typing import NewType
from zoneinfo import ZoneInfo, available_timezones

from cronsim import CronSim, CronSimError

from stackd.base.errors import StackdError
from stackd.base.time import SECOND, Instant
from stackd.spec.nodes import nearest, shortened

Schedule = NewType("Schedule", str)
"""A valid cron expression, spelled for cronsim."""

UTC_ZONE = ZoneInfo("UTC")

_SHORT = {"@hourly": "0 * * * *", "@daily": "0 0 * * *", "@weekly": "0 0 * * 0", "@monthly": "0 0 1 * *"}
_FORM = 'five fields, such as "0 3 * * *" for daily at 03:00, or one of ' + ", ".join(_SHORT)
_FIELD_VALUES = {
    "minute": "0 to 59",
    "hour": "0 to 23",
    "day-of-month": "1 to 31, which must exist in the month",
    "month": "1 to 12, or jan to dec",
    "day-of-week": "0 to 7, or sun to sat",
}
_EXTENSION = re.compile(r"#|(?<!ju)l")
"""Matches cronsim's "nth" and "last", which standard cron lacks."""
_EPOCH = datetime.fromtimestamp(0, UTC)


@lru_cache(256)
def parse_schedule(text: str) -> Schedule:
    """Parse a cron expression. Raises StackdError `spec.schedule.bad`."""
    expression = _SHORT.get(text.strip().lower(), text).lower()
    message = f'"{shortened(text)}" is not a valid cron schedule'
    if len(expression.split()) != len(_FIELD_VALUES) or _EXTENSION.search(expression):
        raise StackdError("spec.schedule.bad", message, hint=f"use {_FORM}")
    try:
        parsed = CronSim(expression, _EPOCH)
    except (CronSimError, ValueError) as error:
        field = str(error).removeprefix("Bad ")
        hint = f"the {field} takes values from {_FIELD_VALUES[field]}" if field in _FIELD_VALUES else f"use {_FORM}"
        raise StackdError("spec.schedule.bad", message, hint=hint) from None
    # cronsim ignores daylight saving changes if the minute or the hour starts with a star, and could then skip a daily run.
    minute, hour, *days = expression.split()
    is_hourly = len(parsed.hours) == 24
    hour = "*" if is_hourly else hour.replace("*", "0-23")
    return Schedule(" ".join((minute.replace("*", "0-59"), hour, *days)))


def load_time_zone(name: str) -> ZoneInfo:
    """Return the time zone with this IANA name. Raises StackdError `spec.schedule.zone`."""
    try:
        return ZoneInfo(name)
    except ValueError, OSError, KeyError:  # KeyError is the base class of ZoneInfoNotFoundError
        near = nearest(name, available_timezones())
        hint = (
            f'did you mean "{near}"?'
            if near
            else "use an IANA name such as Europe/Berlin, and make sure that tzdata is installed"
        )
        raise StackdError("spec.schedule.zone", f'unknown time zone "{shortened(name)}"', hint=hint) from None


@lru_cache(1024)
def next_after(schedule: Schedule, zone: ZoneInfo, at: Instant) -> Instant | None:
    """Return the schedule's first run after `at` in the given time zone, or None if it never runs."""
    runs = (Instant(round(run.timestamp()) * SECOND) for run in CronSim(schedule, datetime.fromtimestamp(at // SECOND, zone)))
    return next((run for run in runs if run > at), None)  # in a repeated hour, cronsim may begin with a past run


def next_times(expression: str, time_zone: str, at: Instant, count: int = 3) -> tuple[str, ...]:
    """Return the next runs of a cron expression after `at`, as RFC 3339 times in its time zone. Raises StackdError."""
    schedule, zone = parse_schedule(expression), load_time_zone(time_zone)
    times: list[str] = []
    while len(times) < count and (found := next_after(schedule, zone, at)) is not None:
        times.append(datetime.fromtimestamp(found // SECOND, zone).isoformat())
        at = found
    return tuple(times)
