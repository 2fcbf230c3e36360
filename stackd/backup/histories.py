"""Tells apart the histories of data whose snapshots have the same label in a backup target. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

from stackd.backup.snapshots import CLUSTER_TAG_PREFIX, LINEAGE_TAG_PREFIX, Snapshot, restorable_snapshots
from stackd.base.time import Instant


class UntaggedSpan(NamedTuple):
    """The node on which a copy of a volume was, and the time span, while snapshots didn't name their cluster yet."""

    node: str
    since: Instant
    until: Instant


class History(NamedTuple):
    """The snapshots that one cluster has made of one lineage of data."""

    cluster: str
    lineage: str = ""
    untagged: UntaggedSpan | None = None

    @property
    def tags(self) -> tuple[str, ...]:
        """Return the restic tags that put a new snapshot into this history."""
        return (f"{CLUSTER_TAG_PREFIX}{self.cluster}", *([f"{LINEAGE_TAG_PREFIX}{self.lineage}"] if self.lineage else ()))

    def select(self, snapshots: Sequence[Snapshot]) -> list[Snapshot]:
        """Return the snapshots that certainly belong to this history, in their given order."""
        adopted = self._adopted(snapshots)
        return [one for one in snapshots if one.id in adopted or (one.cluster, one.lineage) == (self.cluster, self.lineage)]

    def _adopted(self, snapshots: Sequence[Snapshot]) -> set[str]:
        if (span := self.untagged) is None:
            return set()
        found = [one for one in snapshots if not one.cluster and one.node == span.node and one.at >= span.since]
        has_namesake = any(one.at > span.until for one in found)  # another cluster has a node of the same name
        return set() if has_namesake else {one.id for one in found}


def is_forked(history: Sequence[Snapshot]) -> bool:
    """Return True if two clusters continue a history, or one has gone back in it.

    A clone of a manager's disk has the same cluster ID and lineages. Only the numbers of the backups reveal it: they repeat.
    """
    counted = sorted((one for one in restorable_snapshots(history) if all(one.position)), key=lambda one: one.at)
    return any(later.position <= one.position and later.tree != one.tree for one, later in pairwise(counted))


def newest_of_each_history(snapshots: Sequence[Snapshot]) -> list[Snapshot]:
    """Return the first snapshot of each history in a list that is sorted newest first.

    Untagged snapshots that all precede a history on the same node are taken for its part from before an upgrade.
    """
    newest: dict[tuple[str, str], Snapshot] = {}
    for one in snapshots:
        newest.setdefault((one.cluster, one.lineage or one.label), one)
    first = next((one for one in reversed(snapshots) if one.cluster), None)
    return [one for one in newest.values() if one.cluster or first is None or one.at > first.at or one.node != first.node]


def without_continued_histories(snapshots: Sequence[Snapshot]) -> list[Snapshot]:
    """Leave out each history that had ended when another cluster began a later generation of its data, as after a rebuild.
    `snapshots` are sorted newest first.
    """
    first = {(one.cluster, one.lineage): one for one in snapshots}
    last = {(one.cluster, one.lineage): one for one in reversed(snapshots)}
    continued = {
        key
        for key, end in last.items()
        if any(one.lineage == end.lineage and one.generation > end.generation and one.at > end.at for one in first.values())
    }
    return [one for one in snapshots if (one.cluster, one.lineage) not in continued]
