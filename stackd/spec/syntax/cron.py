"""Parses and evaluates cron schedules such as `30 3 * * mon-fri` and `@daily`.

A time skipped by a daylight saving change fires when it would have without the change. A repeated time fires once, unless
the schedule is for every hour: that one keeps its intervals. As in cron, if both the day of the month and the weekday are
restricted, a day matches if either one does.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from functools import lru_cache
from zoneinfo import ZoneInfo, available_timezones

from stackd.base.errors import StackdError
from stackd.base.numbers import whole_number
from stackd.base.time import SECOND, Instant
from stackd.spec.nodes import nearest, shortened

_MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_DAYS = ("sun", "mon", "tue", "wed", "thu", "fri", "sat")

_FIELDS: tuple[tuple[str, int, int, tuple[str, ...]], ...] = (
    ("minute", 0, 59, ()),
    ("hour", 0, 23, ()),
    ("day", 1, 31, ()),
    ("month", 1, 12, _MONTHS),
    ("weekday", 0, 7, _DAYS),
)
"""The label, range and named values (such as `mon`) of each cron field."""

_SHORT = {"@hourly": "0 * * * *", "@daily": "0 0 * * *", "@weekly": "0 0 * * 0", "@monthly": "0 0 1 * *"}
_PART = re.compile(r"(\*|\w+)(?:-(\w+))?(?:/(\d+))?")
_FORM = 'five fields, such as "0 3 * * *" for daily at 03:00, or one of ' + ", ".join(_SHORT)

_CLOCK_SHIFT = timedelta(minutes=30)
"""Margin around an hour's first and last minute within which a daylight saving change can move that hour's runs."""

YEARS = 8
"""Number of years to search for a cron schedule's next run, enough to always include February 29."""


@dataclass(frozen=True, slots=True)
class Schedule:
    """A parsed cron schedule. `either` is True if both the day of the month and the weekday are restricted."""

    minutes: frozenset[int]
    hours: frozenset[int]
    days: frozenset[int]
    months: frozenset[int]
    weekdays: frozenset[int]
    either: bool

    def has(self, day: date) -> bool:
        if day.month not in self.months:
            return False
        matches = day.day in self.days, day.isoweekday() % 7 in self.weekdays
        return any(matches) if self.either else all(matches)


@lru_cache(256)
def parse_schedule(text: str) -> Schedule:
    """Parse a cron expression. Raises StackdError `spec.schedule.bad`."""
    words = _SHORT.get(text.strip().lower(), text).lower().split()
    if len(words) != len(_FIELDS):
        raise _bad(f'"{shortened(text)}" is not a valid cron schedule', f"use {_FORM}")
    minutes, hours, days, months, weekdays = (_numbers(word, *field) for word, field in zip(words, _FIELDS, strict=True))
    either = not (words[2].startswith("*") or words[4].startswith("*"))
    found = Schedule(minutes, hours, days, months, frozenset(number % 7 for number in weekdays), either)
    if next_after(found, UTC_ZONE, Instant(0)) is None:
        raise _bad(f'the schedule "{shortened(text)}" never runs', "use a day that exists in that month")
    return found


def load_time_zone(name: str) -> ZoneInfo:
    """Return the time zone with this IANA name. Raises StackdError `spec.schedule.zone`."""
    try:
        return ZoneInfo(name)
    except (ValueError, OSError, KeyError):  # KeyError is the base class of ZoneInfoNotFoundError
        near = nearest(name, available_timezones())
        hint = (
            f'did you mean "{near}"?'
            if near
            else "use an IANA name such as Europe/Berlin, and make sure that tzdata is installed"
        )
        raise StackdError("spec.schedule.zone", f'unknown time zone "{shortened(name)}"', hint=hint) from None


def next_after(schedule: Schedule, zone: ZoneInfo, at: Instant) -> Instant | None:
    """Return the schedule's first run after `at` in the given time zone, or None if it never runs."""
    return _search(schedule, zone, at)


@lru_cache(1024)
def _search(schedule: Schedule, zone: ZoneInfo, at: Instant) -> Instant | None:
    moment = datetime.fromtimestamp(at // SECOND, UTC)
    first = moment.astimezone(zone).date() - timedelta(days=1)  # a time skipped at midnight falls on the next day
    for offset in range(YEARS * 366):
        day = first + timedelta(days=offset)
        if schedule.has(day) and (found := _first_on(schedule, zone, day, moment)):
            return Instant(round(found.timestamp()) * SECOND)
    return None


def next_times(expression: str, time_zone: str, at: Instant, count: int = 3) -> tuple[str, ...]:
    """Return the next runs of a cron expression after `at`, as RFC 3339 times in its time zone. Raises StackdError."""
    schedule, zone = parse_schedule(expression), load_time_zone(time_zone)
    times: list[str] = []
    while len(times) < count and (found := next_after(schedule, zone, at)) is not None:
        times.append(datetime.fromtimestamp(found // SECOND, zone).isoformat())
        at = found
    return tuple(times)


def _first_on(schedule: Schedule, zone: ZoneInfo, day: date, after: datetime) -> datetime | None:
    """Return the schedule's first run on a local day that is later than `after`, or None."""
    folds = (0, 1) if len(schedule.hours) == 24 else (0,)

    def moments(hour: int, minutes: Iterable[int]) -> Iterator[datetime]:
        for minute in minutes:
            readings = [datetime.combine(day, time(hour, minute, fold=fold), zone).astimezone(UTC) for fold in folds]
            yield from (readings[0], max(readings))  # the second reading is later only for a repeated time

    found = None
    for hour in sorted(schedule.hours):
        ends = list(moments(hour, (0, 59)))
        if max(ends) + _CLOCK_SHIFT > after and (found is None or min(ends) - _CLOCK_SHIFT < found):
            found = min(filter(None, (found, *(one for one in moments(hour, schedule.minutes) if one > after))), default=None)
    return found


def _numbers(word: str, name: str, lowest: int, highest: int, words: tuple[str, ...]) -> frozenset[int]:
    """Parse one cron field, such as `*`, `*/10`, `1-5` or `mon,wed`, into its set of values."""
    found: set[int] = set()
    for part in word.split(","):
        match = _PART.fullmatch(part)
        if match is None:
            raise _bad(f'"{shortened(part)}" is not a valid {name}', f"use {_FORM}")
        first, last, step = match.groups()
        if first == "*":
            begin, end = lowest, highest
        else:
            begin = _number(first, name, lowest, highest, words)
            end = _number(last, name, lowest, highest, words) if last else (highest if step else begin)
        stride = whole_number(step or "1", 1)
        if stride is None:
            raise _bad(f'"{shortened(part)}" has an invalid step', f"use a step from 1 to {highest}")
        if end < begin or (first == "*" and last):
            raise _bad(f'"{shortened(part)}" is not a valid range of {name}s', "put the lower value first")
        found.update(range(begin, end + 1, stride))
    return frozenset(found)


def _number(text: str, name: str, lowest: int, highest: int, words: tuple[str, ...]) -> int:
    number = words.index(text) + (1 if words is _MONTHS else 0) if text in words else whole_number(text)
    if number is None or not lowest <= number <= highest:
        raise _bad(f'"{shortened(text)}" is not a valid {name}', f"use a value from {lowest} to {highest}")
    return number


def _bad(message: str, hint: str) -> StackdError:
    return StackdError("spec.schedule.bad", message, hint=hint)


UTC_ZONE = ZoneInfo("UTC")
