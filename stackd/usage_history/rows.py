"""The rows of the history, and the ways in which they merge. Pure.

A row is a tuple of integers that describes one series during one interval. Every merge keeps the peaks.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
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


def over_time(kind: Kind, rows: Sequence[Row]) -> Row:
    """Merge the rows that one series has for several intervals."""
    if len(rows) == 1:
        return rows[0]
    if kind is Kind.DISK:
        return max(rows)
    columns = zip(*rows, strict=True)
    if kind is not Kind.USAGE:
        return tuple(map(sum, columns))
    minutes, first, last, cpu, memory, received, sent, *peaks = columns
    return sum(minutes), min(first), max(last), sum(cpu), sum(memory), sum(received), sum(sent), *map(max, peaks)


def side_by_side(kind: Kind, rows: Sequence[Row]) -> Row:
    """Add up the rows that several series, or the parts of one on several nodes, have for one interval."""
    if kind is Kind.USAGE and len(rows) > 1:
        return _add_usage(rows)
    return over_time(kind, rows)


def across_nodes(kind: Kind, rows: Sequence[Row]) -> Row:
    """Merge the rows that several nodes have for one series and interval. Every manager counts the same restarts."""
    return max(rows) if kind is Kind.RESTARTS else side_by_side(kind, rows)


def _add_usage(rows: Sequence[Row]) -> Row:
    """Add up usage, each part for as long as it lasted, so that a task that has moved to another node counts once."""
    columns = zip(*map(_without_repeated_minutes, rows), strict=True)
    minutes, first, last, cpu, memory, received, sent, cpu_peak, memory_peak, task_cpu_peak, task_memory_peak = columns
    return Usage(
        minutes=min(sum(minutes), max(last) - min(first) + 1),
        first=min(first),
        last=max(last),
        cpu=sum(cpu),
        memory=sum(memory),
        received=sum(received),
        sent=sum(sent),
        cpu_peak=sum(cpu_peak),
        memory_peak=sum(memory_peak),
        task_cpu_peak=max(task_cpu_peak),
        task_memory_peak=max(task_memory_peak),
    )


def _without_repeated_minutes(row: Row) -> Row:
    """Scale usage down to the minutes that it spans. A daemon that restarts records one minute twice."""
    minutes, first, last = row[:3]
    if (span := last - first + 1) >= minutes:
        return row
    usage = Usage._make(row)
    cpu, memory, received, sent = (total * span // minutes for total in (usage.cpu, usage.memory, usage.received, usage.sent))
    return usage._replace(minutes=span, cpu=cpu, memory=memory, received=received, sent=sent)
