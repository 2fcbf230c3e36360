"""Tells apart the histories of data whose snapshots have the same label in a backup target. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from stackd.backup.snapshots import CLUSTER_TAG_PREFIX, Snapshot
from stackd.base.time import Instant


class UntaggedSpan(NamedTuple):
    """The node on which a copy of a volume was, and the time span, while snapshots didn't name their cluster yet."""

    node: str
    since: Instant
    until: Instant


class History(NamedTuple):
    """The snapshots that one cluster has made of one body of data."""

    cluster: str
    untagged: UntaggedSpan | None = None

    @property
    def tags(self) -> tuple[str, ...]:
        """Return the restic tags that put a new snapshot into this history."""
        return (f"{CLUSTER_TAG_PREFIX}{self.cluster}",)

    def select(self, snapshots: Sequence[Snapshot]) -> list[Snapshot]:
        """Return the snapshots that certainly belong to this history, in their given order."""
        adopted = self._adopted(snapshots)
        return [one for one in snapshots if one.id in adopted or one.cluster == self.cluster]

    def _adopted(self, snapshots: Sequence[Snapshot]) -> set[str]:
        if (span := self.untagged) is None:
            return set()
        found = [one for one in snapshots if not one.cluster and one.node == span.node and one.at >= span.since]
        has_namesake = any(one.at > span.until for one in found)  # another cluster has a node of the same name
        return set() if has_namesake else {one.id for one in found}
