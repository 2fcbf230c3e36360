"""Tells apart the histories of data whose snapshots have the same label in a backup target. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from stackd.backup.snapshots import CLUSTER_TAG_PREFIX, CONSISTENT_TAG, LINEAGE_TAG_PREFIX, Snapshot
from stackd.base.time import Instant


class UntaggedSpan(NamedTuple):
    """The node on which a copy of a volume was, and the time span, while snapshots didn't name their cluster yet."""

    node: str
    since: Instant
    until: Instant


class History(NamedTuple):
    """The snapshots that one cluster has made of one lineage of data. The cluster state has no lineage."""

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


def is_forked(history: Sequence[Snapshot], latest: str) -> bool:
    """Return True if someone else continues a history whose latest recorded snapshot has the ID `latest`.

    A clone of a manager's disk has the same cluster ID and lineages, so only the numbers of the backups reveal it.
    """
    own = next((one for one in history if one.id == latest), None)
    if own is None or not all(own.position):
        return False
    return any(CONSISTENT_TAG in one.tags and one.tree != own.tree and one.position >= own.position for one in history)


def newest_of_each_history(snapshots: Sequence[Snapshot]) -> list[Snapshot]:
    """Return the first snapshot of each history in a list that is sorted newest first.

    Untagged snapshots that all precede a history on the same node are taken for its part from before an upgrade.
    """
    newest: dict[tuple[str, str], Snapshot] = {}
    for one in snapshots:
        newest.setdefault((one.cluster, one.lineage or one.label), one)
    first = next((one for one in reversed(snapshots) if one.cluster), None)
    return [one for one in newest.values() if one.cluster or first is None or one.at > first.at or one.node != first.node]
