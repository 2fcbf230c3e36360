"""Reduces a node's frames to what a query asks for. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from functools import cache

import msgspec

from stackd.base.records import Record
from stackd.usage_history.frames import Frame
from stackd.usage_history.marks import KeptEvent, KeptRelease, fold_events, latest_releases, limit_events
from stackd.usage_history.periods import Period
from stackd.usage_history.rows import Kind, Row, Series, over_time, side_by_side
from stackd.usage_history.selection import Selection

MAX_MARKS = 1000
"""The most events, and the most releases, in an answer."""

_MERGE_AT = 32
"""The rows of a step are merged whenever there are this many, so that a month isn't in memory at once."""

_KINDS = {kind.value: kind for kind in Kind}
_TOTALS: dict[Kind, str] = {kind: Series(kind).key for kind in Kind if kind is not Kind.DISK}

Steps = dict[int, Row]
"""The rows of a series, by the minute at which each step begins."""


class HistoryQuery(Record):
    """The leader's query to each node. `max_rows` doesn't apply to a period with a single step."""

    period: Period
    selection: Selection
    totals: bool = False
    marks: bool = False
    max_rows: int = 0


class Extract(Record):
    """A node's part of an answer. `recorded` is the number of minutes in which it was measuring.

    If `too_many_series` is set, the rest is empty: that many series don't fit in `max_rows`.
    """

    series: dict[str, Steps] = msgspec.field(default_factory=dict)
    events: tuple[KeptEvent, ...] = ()
    releases: tuple[KeptRelease, ...] = ()
    lacks_marks: bool = False
    recorded: int = 0
    is_damaged: bool = False
    too_many_series: int = 0


def extract(frames: Iterable[Frame | None], query: HistoryQuery) -> Extract:
    """Select from frames, and merge them into the query's steps. None stands for a damaged frame."""
    period = query.period
    rows = _Rows(query)
    marks = _Marks(query.selection)
    recorded = 0
    is_damaged = False
    for frame in frames:
        if frame is None:
            is_damaged = True
        elif period.start <= frame.minute < period.end:
            step = period.step_of(frame.minute)
            recorded += frame.recorded
            rows.add(step, frame.rows)
            if query.marks:
                marks.add(step, frame)
            if period.step and rows.count > query.max_rows:
                return Extract(too_many_series=len(rows.series))
    rows.end_step()
    events = [event for of_step in marks.events.values() for event in of_step]
    releases = sorted(latest_releases(marks.releases), key=lambda release: release.at)
    return Extract(
        series=dict(rows.series),
        events=tuple(limit_events(events, MAX_MARKS)),
        releases=tuple(releases[-MAX_MARKS:]),
        lacks_marks=marks.is_incomplete or max(len(events), len(releases)) > MAX_MARKS,
        recorded=recorded,
        is_damaged=is_damaged,
    )


class _Rows:
    """Merges the selected rows step by step. Frames come almost in order, so only one step's rows are kept apart."""

    def __init__(self, query: HistoryQuery) -> None:
        self.series: defaultdict[str, Steps] = defaultdict(dict)
        self.count = 0
        self._totals = query.totals
        self._is_selected = cache(lambda key: query.selection.has_series(Series.from_key(key)))
        self._step = 0
        self._parts: defaultdict[str, list[Row]] = defaultdict(list)

    def add(self, step: int, rows: Mapping[str, Row]) -> None:
        if step != self._step:
            self.end_step()
            self._step = step
        for key in filter(self._is_selected, rows):
            parts = self._parts[key]
            parts.append(rows[key])
            if len(parts) >= _MERGE_AT:
                parts[:] = [over_time(_KINDS[key[0]], parts)]

    def end_step(self) -> None:
        groups: defaultdict[str, list[Row]] = defaultdict(list)
        for key, parts in self._parts.items():
            kind = _KINDS[key[0]]
            group = groups[_TOTALS.get(kind, key) if self._totals else key]
            if kind is Kind.USAGE:
                group.append(over_time(kind, parts))
            else:  # these merge alike over time and side by side, so once is enough
                group += parts
        self._parts.clear()
        for key, rows in groups.items():
            kind = _KINDS[key[0]]
            row = side_by_side(kind, rows)
            steps = self.series[key]
            if self._step in steps:  # a late frame has returned to this step
                row = over_time(kind, (steps[self._step], row))
            else:
                self.count += 1
            steps[self._step] = row


class _Marks:
    """The selected events of each step, and the selected releases."""

    def __init__(self, selection: Selection) -> None:
        self.events: defaultdict[int, list[KeptEvent]] = defaultdict(list)
        self.releases: list[KeptRelease] = []
        self.is_incomplete = False
        self._selection = selection

    def add(self, step: int, frame: Frame) -> None:
        if events := list(filter(self._selection.has_event, frame.events)):
            self.events[step] = fold_events((*self.events[step], *events))
        self.releases += filter(self._selection.has_release, frame.releases)
        self.is_incomplete |= frame.lacks_events
