"""Deploy windows: recurring periods, in a time zone's local time, during which changes may be deployed."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import UTC, date, datetime, time, timedelta
from zoneinfo import ZoneInfo

import msgspec

from stackd.base.time import SECOND, Instant

DAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")

_WEEK = 7


class DeployWindow(msgspec.Struct, frozen=True):
    """A weekly period in which deploys are allowed: from `start` to `end` on each of `days` (0 is Monday). If `end` <= `start`,
    it ends the next day.
    """

    days: frozenset[int]
    start: time
    end: time
    zone: ZoneInfo


def next_opening(windows: Iterable[DeployWindow], now: Instant) -> Instant | None:
    """Return the earliest time to deploy: `now` if a window is open or there are no windows, else the next opening.

    Returns None if no window ever opens.
    """
    windows = tuple(windows)
    if not windows:
        return now
    at = datetime.fromtimestamp(now / SECOND, UTC)
    spans = [span for window in windows for span in _spans(window, at)]
    if any(start <= at < end for start, end in spans):
        return now
    following = min((start for start, _ in spans if start > at), default=None)
    return None if following is None else Instant(round(following.timestamp()) * SECOND)


def parse_days(text: str) -> frozenset[int]:
    """Parse an already validated list of days such as `mon-fri,sun`. "" means every day."""
    if not text:
        return frozenset(range(_WEEK))
    found: set[int] = set()
    for part in text.replace(" ", "").split(","):
        first, _, last = part.partition("-")
        begin = DAYS.index(first)
        length = (DAYS.index(last or first) - begin) % _WEEK
        found.update((begin + step) % _WEEK for step in range(length + 1))
    return frozenset(found)


def _spans(window: DeployWindow, at: datetime) -> Iterator[tuple[datetime, datetime]]:
    """Yield the intervals in which a deploy window is open, from yesterday until a week from today.

    A local time skipped by daylight saving time is treated as one hour later.
    """
    today = at.astimezone(window.zone).date()
    for offset in range(-1, _WEEK + 1):
        day = today + timedelta(days=offset)
        if day.weekday() in window.days:
            last = day if window.end > window.start else day + timedelta(days=1)
            yield _moment(day, window.start, window.zone), _moment(last, window.end, window.zone)


def _moment(day: date, clock: time, zone: ZoneInfo) -> datetime:
    return datetime.combine(day, clock, zone).astimezone(UTC)
