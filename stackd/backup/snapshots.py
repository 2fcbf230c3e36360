"""Consistency and retention of a volume's snapshots. No I/O.

A backup reads a volume twice: first while it is in use, then while its tasks are paused, when little is left to read. Only the
second snapshot is guaranteed to be consistent. The first is also restorable if it has the same content as a consistent
snapshot: nothing was written in between, so no task had to be paused.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import UTC, datetime, tzinfo

from stackd.base.records import Record
from stackd.base.time import HOUR, SECOND, Instant
from stackd.spec.stack import Keep

WHOLE = "whole"
"""Tag of consistent snapshots, which were taken while no task wrote to the volume."""

NODE = "node:"
"""Prefix of the snapshot tag that holds the node name."""


class Snapshot(Record):
    """A snapshot as listed by restic. Snapshots with equal content have the same `tree`."""

    id: str
    at: Instant
    tree: str = ""
    tags: tuple[str, ...] = ()

    @property
    def node(self) -> str:
        """Return the name of the node that created the snapshot."""
        return next((tag.removeprefix(NODE) for tag in self.tags if tag.startswith(NODE)), "")


def whole_ones(snapshots: Iterable[Snapshot]) -> list[Snapshot]:
    """Return the snapshots that are safe to restore, newest first."""
    found = list(snapshots)
    contents = {one.tree for one in found if WHOLE in one.tags}
    return sorted((one for one in found if one.tree in contents), key=lambda one: one.at, reverse=True)


UNDER_WAY_NS = 24 * HOUR
"""Age up to which an inconsistent snapshot is kept, because it may belong to a running backup."""


def to_forget(snapshots: Iterable[Snapshot], keep: Keep, now: Instant, zone: tzinfo = UTC) -> list[str]:
    """Return the IDs of snapshots to remove: those of aborted backups, and those outside the `keep` policy. Day boundaries use
    `zone`.
    """
    found = list(snapshots)
    whole = whole_ones(found)
    kept = set() if keep != Keep() else {one.id for one in whole}
    for number, period in _periods(keep, zone):
        latest: dict[object, str] = {}
        for one in whole:
            latest.setdefault(period(one), one.id)
        kept.update(list(latest.values())[:number])
    for tree in {one.tree for one in whole if one.id in kept}:  # a live snapshot is valid only with its consistent twin
        same = [one for one in whole if one.tree == tree and WHOLE in one.tags]
        if not any(one.id in kept for one in same):
            kept.add(same[0].id)
    counting = {one.id for one in whole}
    return [one.id for one in found if one.id not in kept and (one.id in counting or one.at < now - UNDER_WAY_NS)]


def _periods(keep: Keep, zone: tzinfo) -> tuple[tuple[int, Callable[[Snapshot], object]], ...]:
    def day(one: Snapshot) -> datetime:
        return datetime.fromtimestamp(one.at / SECOND, zone)

    return (
        (keep.last, lambda one: one.id),
        (keep.daily, lambda one: day(one).date()),
        (keep.weekly, lambda one: day(one).isocalendar()[:2]),
        (keep.monthly, lambda one: (day(one).year, day(one).month)),
    )
