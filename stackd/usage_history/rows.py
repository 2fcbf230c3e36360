"""The rows of the history, and the ways in which they merge. Pure.

A row is a tuple of integers that describes one series during one interval. Every merge keeps the peaks.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from typing import NamedTuple

Row = tuple[int, ...]

CPU_UNITS = 10_000
"""The value that stands for one busy CPU."""


class Kind(enum.StrEnum):
    """The kind of a series. A row of restarts has one count, and that of a route the proxy's (`ingress.traffic.Counts`)."""

    USAGE = "u"
    RESTARTS = "x"
    ROUTE = "r"
    DISK = "d"


class Series(NamedTuple):
    """The subject of a row. `name` is a route or a disk's path. `service` lists several, with commas, if they share a route."""

    kind: Kind
    stack: str = ""
    service: str = ""
    name: str = ""

    @property
    def key(self) -> str:
        return " ".join(self)

    @classmethod
    def from_key(cls, key: str) -> Series:
        kind, stack, service, name = key.split(" ", 3)
        return cls(Kind(kind), stack, service, name)


class Usage(NamedTuple):
    """A service's usage in a number of `minutes`, from the `first` to the `last` since the epoch.

    `cpu`, `memory`, `received` and `sent` are the sums of each minute's mean, in CPU_UNITS, bytes, and bytes a second.
    """

    minutes: int
    first: int
    last: int
    cpu: int
    memory: int
    received: int
    sent: int
    cpu_peak: int
    memory_peak: int
    task_cpu_peak: int
    task_memory_peak: int


class Disk(NamedTuple):
    """A disk's usage. `permille` comes first, so that the greatest row is the fullest."""

    permille: int
    used_bytes: int
    free_bytes: int


_USAGE_OVER_TIME: tuple[Callable[[Row], int], ...] = (sum, min, max, sum, sum, sum, sum, max, max, max, max)


def over_time(kind: Kind, rows: Sequence[Row]) -> Row:
    """Merge the rows that one series has for several intervals."""
    if len(rows) == 1:
        return rows[0]
    if kind is Kind.DISK:
        return max(rows)
    columns = zip(*rows, strict=True)
    if kind is Kind.USAGE:
        return tuple(merge(column) for merge, column in zip(_USAGE_OVER_TIME, columns, strict=True))
    return tuple(map(sum, columns))


def side_by_side(kind: Kind, rows: Sequence[Row]) -> Row:
    """Add up the rows that several series, or the parts of one on several nodes, have for one interval."""
    if kind is Kind.USAGE and len(rows) > 1:
        return _add_usage(list(map(Usage._make, rows)))
    return over_time(kind, rows)


def across_nodes(kind: Kind, rows: Sequence[Row]) -> Row:
    """Merge the rows that several nodes have for one series and interval. Every manager counts the same restarts."""
    return max(rows) if kind is Kind.RESTARTS else side_by_side(kind, rows)


def _add_usage(parts: Sequence[Usage]) -> Row:
    """Add up usage, each part for as long as it lasted, so that a task that has moved to another node counts once."""
    first = min(part.first for part in parts)
    last = max(part.last for part in parts)
    minutes = cpu = memory = received = sent = 0
    for part in parts:
        lasted = min(part.minutes, part.last - part.first + 1)  # a daemon that restarts records one minute twice
        minutes += lasted
        cpu += part.cpu * lasted // part.minutes
        memory += part.memory * lasted // part.minutes
        received += part.received * lasted // part.minutes
        sent += part.sent * lasted // part.minutes
    return Usage(
        minutes=min(minutes, last - first + 1),
        first=first,
        last=last,
        cpu=cpu,
        memory=memory,
        received=received,
        sent=sent,
        cpu_peak=sum(part.cpu_peak for part in parts),
        memory_peak=sum(part.memory_peak for part in parts),
        task_cpu_peak=max(part.task_cpu_peak for part in parts),
        task_memory_peak=max(part.task_memory_peak for part in parts),
    )
