"""Collects a node's measurements and its manager's events by minute, until they are stored. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from stackd.api.agent.usage import TaskCounters
from stackd.base.time import DAY, MINUTE, SECOND, Instant
from stackd.engine.state.model import Event
from stackd.engine.state.model.releases import Release
from stackd.usage_history.frames import MAX_EVENTS, Cursor, Frame
from stackd.usage_history.marks import KeptEvent, KeptRelease, fold_events, kept_event, kept_release, limit_events
from stackd.usage_history.rows import CPU_UNITS, Kind, Row, Series, Usage, over_time

_OLDEST_MARK = 30 * DAY
_SKIPPED_EVENTS = ("dashboard.", "registry.")
"""Events that say nothing about how services ran."""


class TaskChange(NamedTuple):
    """A task's counters at the beginning and the end of an interval."""

    before: TaskCounters
    now: TaskCounters


@dataclass(slots=True)
class _ServiceMinute:
    """The usage of a service's tasks on this node in the intervals that have ended in one minute."""

    seconds: float = 0.0
    cpu_ns: int = 0
    byte_seconds: float = 0.0
    received: int = 0
    sent: int = 0
    cpu_peak: float = 0.0
    task_cpu_peak: float = 0.0
    memory_peak: int = 0
    task_memory_peak: int = 0

    def add(self, tasks: Sequence[TaskChange], seconds: float) -> None:
        cpu_ns = memory = 0
        for before, now in tasks:
            # A counter goes down when a process or an interface goes away.
            used_ns = max(0, now.cpu_ns - before.cpu_ns)
            self.received += max(0, now.received_bytes - before.received_bytes)
            self.sent += max(0, now.sent_bytes - before.sent_bytes)
            self.task_cpu_peak = max(self.task_cpu_peak, used_ns / seconds)
            self.task_memory_peak = max(self.task_memory_peak, now.memory_bytes)
            cpu_ns += used_ns
            memory += now.memory_bytes
        self.seconds += seconds
        self.cpu_ns += cpu_ns
        self.byte_seconds += memory * seconds
        self.cpu_peak = max(self.cpu_peak, cpu_ns / seconds)
        self.memory_peak = max(self.memory_peak, memory)

    def row(self, minute: int) -> Row:
        return Usage(
            minutes=1,
            first=minute,
            last=minute,
            cpu=round(self.cpu_ns / self.seconds * CPU_UNITS / SECOND),
            memory=round(self.byte_seconds / self.seconds),
            received=round(self.received / self.seconds),
            sent=round(self.sent / self.seconds),
            cpu_peak=round(self.cpu_peak * CPU_UNITS / SECOND),
            memory_peak=self.memory_peak,
            task_cpu_peak=round(self.task_cpu_peak * CPU_UNITS / SECOND),
            task_memory_peak=self.task_memory_peak,
        )


@dataclass(slots=True)
class _Minute:
    is_measured: bool = False
    services: defaultdict[str, _ServiceMinute] = field(default_factory=lambda: defaultdict(_ServiceMinute))
    rows: dict[str, Row] = field(default_factory=dict)
    events: list[KeptEvent] = field(default_factory=list)
    releases: list[KeptRelease] = field(default_factory=list)


class OpenMinutes:
    """The minutes that haven't been stored yet."""

    def __init__(self, cursor: Cursor) -> None:
        self._cursor = cursor
        self._minutes: defaultdict[int, _Minute] = defaultdict(_Minute)

    def add_usage(self, at: Instant, services: Mapping[str, Sequence[TaskChange]], seconds: float) -> None:
        """Add a measurement that covers `seconds`. `services` has the tasks by the key of their series."""
        minute = self._minutes[at // MINUTE]
        minute.is_measured = True
        for key, tasks in services.items():
            minute.services[key].add(tasks, seconds)

    def add_row(self, at: Instant, series: Series, row: Row) -> None:
        rows = self._minutes[at // MINUTE].rows
        key = series.key
        rows[key] = over_time(series.kind, (rows[key], row)) if key in rows else row

    def add_records(self, records: Iterable[object], now: Instant) -> None:
        """Add the events and releases among records of the cluster's state, unless they have been added before."""
        known = self._cursor
        events = []
        for record in records:
            if isinstance(record, Event):
                # A restored cluster repeats numbers, and a corrected clock repeats times.
                if record.seq > known.seq or record.at > known.at:
                    events.append(record)
            elif isinstance(record, Release):
                release = kept_release(record)
                if release.changed_at >= known.at and now - release.at < _OLDEST_MARK:
                    self._minutes[release.at // MINUTE].releases.append(release)
        for event in sorted(events, key=lambda event: event.seq):
            self._cursor = Cursor(seq=event.seq, at=event.at)
            if now - event.at < _OLDEST_MARK and not event.kind.startswith(_SKIPPED_EVENTS):
                self._add_event(event)

    def _add_event(self, event: Event) -> None:
        self._minutes[event.at // MINUTE].events.append(kept_event(event))
        if event.kind == "task.restarted":
            self.add_row(event.at, Series(Kind.RESTARTS, event.stack, event.subject.rpartition(".")[0]), (1,))

    def frames(self) -> list[Frame]:
        """Return the open minutes as they are now."""
        return [self._frame(number, minute) for number, minute in sorted(self._minutes.items())]

    def take(self, *, but: int | None = None) -> list[Frame]:
        """Remove and return all minutes `but` the current one."""
        return [self._frame(number, self._minutes.pop(number)) for number in sorted(self._minutes) if number != but]

    def _frame(self, number: int, minute: _Minute) -> Frame:
        events = fold_events(minute.events)
        return Frame(
            minute=number,
            recorded=int(minute.is_measured),
            rows=minute.rows | {key: service.row(number) for key, service in minute.services.items()},
            events=tuple(limit_events(events, MAX_EVENTS)),
            releases=tuple(minute.releases),
            lacks_events=len(events) > MAX_EVENTS,
            cursor=self._cursor,
        )
