"""The resource usage of one service over time. Pure."""

from __future__ import annotations

import math
from array import array
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from stackd.api.agent.usage import TaskCounters
from stackd.base.time import SECOND

UNKNOWN = math.nan


class Point(NamedTuple):
    """A service's usage during one interval. `cpus` is the number of busy CPUs, and network traffic is in bytes per second."""

    cpus: float = 0.0
    memory_bytes: float = 0.0
    received: float = 0.0
    sent: float = 0.0
    restarts: float = 0.0


_WIDTH = len(Point._fields)


class TaskSample(NamedTuple):
    """A task's resource usage counters, and their values from `seconds` earlier if those are known."""

    now: TaskCounters
    before: TaskCounters | None
    seconds: float


@dataclass(slots=True)
class Totals:
    """A service's usage since the leader first saw it, including tasks that have ended. `memory_bytes` is the latest value, or
    None if no running task could be measured.
    """

    cpu_seconds: float = 0.0
    received_bytes: int = 0
    sent_bytes: int = 0
    restarts: int = 0
    memory_bytes: int | None = None


class ServiceHistory:
    """A service's resource usage over time: its `totals`, and one data point for each recent polling interval."""

    def __init__(self) -> None:
        self.totals = Totals()
        self._values = array("f")  # an hour takes 5 KB, where tuples would take ten times that
        self._recorded_restarts = 0

    def record(self, samples: Sequence[TaskSample], *, has_tasks: bool, keep: int) -> None:
        """Add a data point to a service's resource usage history from the `samples` of one polling interval, and keep only the
        last `keep` points.
        """
        totals = self.totals
        cpus = received = sent = 0.0
        for now, before, seconds in samples:
            if before is None:
                continue
            # A counter goes down when a process or an interface goes away.
            cpu_seconds = max(0, now.cpu_ns - before.cpu_ns) / SECOND
            more_in = max(0, now.received_bytes - before.received_bytes)
            more_out = max(0, now.sent_bytes - before.sent_bytes)
            totals.cpu_seconds += cpu_seconds
            totals.received_bytes += more_in
            totals.sent_bytes += more_out
            cpus += cpu_seconds / seconds
            received += more_in / seconds
            sent += more_out / seconds
        if has_tasks and all(sample.before is None for sample in samples):
            cpus = received = sent = UNKNOWN
        totals.memory_bytes = sum(sample.now.memory_bytes for sample in samples) if samples or not has_tasks else None
        memory = UNKNOWN if totals.memory_bytes is None else totals.memory_bytes
        self._values.extend(Point(cpus, memory, received, sent, totals.restarts - self._recorded_restarts))
        self._recorded_restarts = totals.restarts
        del self._values[: -keep * _WIDTH]

    @property
    def recent_restarts(self) -> int:
        """Return how often the service's tasks have restarted since the start of its retained resource usage history."""
        return round(sum(self._values[_WIDTH - 1 :: _WIDTH])) + self.totals.restarts - self._recorded_restarts

    def newest_first(self) -> Iterator[Point]:
        return (Point(*self._values[end - _WIDTH : end]) for end in range(len(self._values), 0, -_WIDTH))


def add_points(points: Iterable[Point]) -> Point:
    """Return the sum of several services' resource usage in one interval. A value is unknown only if it is unknown for every
    service.
    """
    known = ([value for value in values if not math.isnan(value)] for values in zip(*points, strict=True))
    return Point(*(sum(values) if values else UNKNOWN for values in known))
