"""The snapshots of one volume, and which of them count. Pure.

A backup reads a volume once while it is in use, and again while it is held, when little is left to read. Only the second
snapshot is sure to be whole. The first one counts all the same if it has the same content as one that is whole: then nothing
was written since, and nobody had to be held.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import UTC, datetime, tzinfo

from stackd.base.records import Record
from stackd.base.time import HOUR, SECOND, Instant
from stackd.spec.stack import Keep

WHOLE = "whole"
"""The tag of snapshots that were made while nobody wrote."""

NODE = "node:"
"""Begins the tag that names the node."""


class Snapshot(Record):
    """One as restic lists it; equal content has an equal `tree`."""

    id: str
    at: Instant
    tree: str = ""
    tags: tuple[str, ...] = ()

    @property
    def node(self) -> str:
        """Where it was made."""
        return next((tag.removeprefix(NODE) for tag in self.tags if tag.startswith(NODE)), "")


def whole_ones(snapshots: Iterable[Snapshot]) -> list[Snapshot]:
    """Those that can be restored, the latest first."""
    found = list(snapshots)
    contents = {one.tree for one in found if WHOLE in one.tags}
    return sorted((one for one in found if one.tree in contents), key=lambda one: one.at, reverse=True)


UNDER_WAY_NS = 24 * HOUR
"""A snapshot that doesn't count may belong to a backup that goes on, if it is no older."""


def to_forget(snapshots: Iterable[Snapshot], keep: Keep, now: Instant, zone: tzinfo = UTC) -> list[str]:
    """The ids of those that may go: what was begun and broken off, and what `keep` doesn't name. Days end in `zone`."""
    found = list(snapshots)
    whole = whole_ones(found)
    kept = set() if keep != Keep() else {one.id for one in whole}
    for number, period in _periods(keep, zone):
        latest: dict[object, str] = {}
        for one in whole:
            latest.setdefault(period(one), one.id)
        kept.update(list(latest.values())[:number])
    for tree in {one.tree for one in whole if one.id in kept}:  # one that was read in use counts beside one that wasn't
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
