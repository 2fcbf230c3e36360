"""Consistency and retention of a volume's snapshots. No I/O.

A backup reads a volume twice: first while it is in use, then while its tasks are paused, when little is left to read. Only the
second snapshot is guaranteed to be consistent. The first is also restorable if it has the same content as a consistent
snapshot: nothing was written in between, so no task had to be paused.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from datetime import UTC, datetime, tzinfo
from urllib.parse import quote, unquote

from stackd.base.records import Record
from stackd.base.time import HOUR, SECOND, Instant
from stackd.spec.stack import Keep

CONSISTENT_TAG = "whole"
"""restic tag that marks a snapshot as consistent: it was taken while no task wrote to the volume."""

NODE_TAG_PREFIX = "node:"
"""Prefix of the restic tag that records which node took a snapshot."""

MANUAL_TAG = "manual"
"""restic tag that marks a snapshot which a user asked for. No retention policy deletes it."""

BEFORE_UPDATE_TAG = "before-update"
"""restic tag of a snapshot that an update has waited for. Its tasks were held, and no dump was made for it."""

MOVE_TAG = "move"
"""restic tag of a snapshot that carried a volume to another node."""

UNCLEAN_TAG = "unclean"
"""restic tag of a snapshot whose tasks should have been stopped, but were only paused, because a member was missing."""

TRIAL_TAG = "trial"
"""restic tag of a snapshot by a cluster that runs on another's data, and whose backups nobody has resumed yet."""

OWNER_TAG_PREFIX = "owner:"
"""Prefix of the restic tag with the digests, separated by dots, by which a rebuild recognizes its cluster's snapshots."""

CLUSTER_TAG_PREFIX = "cluster:"
"""Prefix of the restic tag that records which cluster took a snapshot."""

LINEAGE_TAG_PREFIX, GENERATION_TAG_PREFIX, NUMBER_TAG_PREFIX = "lineage:", "generation:", "number:"
"""Prefixes of the restic tags with the identity of a volume's data, and the backup's number within its generation."""

SOURCE_TAG_PREFIX = "source:"
"""Prefix of the restic tag that names the source whose stack used the volume. Nothing follows for a manual deployment."""

_DUMP_TAG_PREFIX = "dump:"
_PATH_TAG_PREFIX = "anonymous:"


def path_tag(path: str) -> str:
    """Return the restic tag of a snapshot of the anonymous volume at `path`, by which a rebuilt cluster finds its place."""
    return f"{_PATH_TAG_PREFIX}{quote(path)}"


def dump_tag(path: str) -> str:
    """Return the restic tag of a snapshot taken after a pre-backup command, which wrote a dump to `path` ("" if unknown)."""
    return f"{_DUMP_TAG_PREFIX}{quote(path)}"  # restic splits tags at commas


class Snapshot(Record):
    """A snapshot as listed by restic. Snapshots with equal content have the same `tree`."""

    id: str
    at: Instant
    tree: str = ""
    tags: tuple[str, ...] = ()
    label: str = ""

    @property
    def node(self) -> str:
        """Return the name of the node that created the snapshot."""
        return self.tag(NODE_TAG_PREFIX) or ""

    @property
    def cluster(self) -> str:
        """Return the ID under which a cluster created the snapshot, or "" if it ran stackd 1.0."""
        return self.tag(CLUSTER_TAG_PREFIX) or ""

    @property
    def volume(self) -> str:
        """Return the name of the volume, without the node that its label may have."""
        return self.label.partition("@")[0]

    @property
    def source(self) -> str | None:
        return self.tag(SOURCE_TAG_PREFIX)

    @property
    def owners(self) -> frozenset[str] | None:
        """Return the digests in the owner tag, or None for a snapshot of stackd 1.1 or earlier."""
        text = self.tag(OWNER_TAG_PREFIX)
        return None if text is None else frozenset(filter(None, text.split(".")))

    @property
    def is_scheduled(self) -> bool:
        return {MANUAL_TAG, BEFORE_UPDATE_TAG, MOVE_TAG}.isdisjoint(self.tags)

    @property
    def lineage(self) -> str:
        return self.tag(LINEAGE_TAG_PREFIX) or ""

    @property
    def generation(self) -> int:
        return self.number(GENERATION_TAG_PREFIX)

    @property
    def position(self) -> tuple[int, int]:
        """Return the generation and the backup's number in it. One history reaches each position once."""
        return self.generation, self.number(NUMBER_TAG_PREFIX)

    def number(self, prefix: str) -> int:
        """Return the number in the tag that starts with `prefix`, or 0."""
        text = self.tag(prefix) or ""
        return int(text) if text.isdecimal() and len(text) < 10 else 0

    @property
    def dump(self) -> str | None:
        """Return the path of the dump in the snapshot, "" if it is unknown, or None if no dump is recorded."""
        path = self.tag(_DUMP_TAG_PREFIX)
        return None if path is None else unquote(path)

    @property
    def anonymous_path(self) -> str:
        """Return the path in the container if the snapshot is of an anonymous volume, or else ""."""
        return unquote(self.tag(_PATH_TAG_PREFIX) or "")

    def tag(self, prefix: str) -> str | None:
        """Return the rest of the tag that starts with `prefix`, or None if the snapshot has none."""
        return next((tag.removeprefix(prefix) for tag in self.tags if tag.startswith(prefix)), None)


def short_id(snapshot_id: str) -> str:
    """Return the first 8 hex digits of the snapshot's ID, as restic lists it.

    Since restic 0.15, `restic backup` reports all 64.
    """
    return snapshot_id[:8]


def restorable_snapshots(snapshots: Iterable[Snapshot]) -> list[Snapshot]:
    """Return the snapshots of a volume that are safe to restore, newest first: those taken while no task was writing, and those
    with exactly the same files as such a snapshot.
    """
    found = list(snapshots)
    contents = {snapshot.tree for snapshot in found if CONSISTENT_TAG in snapshot.tags}
    return sorted((snapshot for snapshot in found if snapshot.tree in contents), key=lambda snapshot: snapshot.at, reverse=True)


def last_clean_snapshots(history: Iterable[Snapshot]) -> list[str]:
    """Return the IDs of the snapshots that later unclean ones must not displace.

    These are the last clean one, and the last clean one of the schedule, since a move or a user may have held tasks otherwise.
    """
    consistent = [snapshot for snapshot in restorable_snapshots(history) if CONSISTENT_TAG in snapshot.tags]
    unclean_at = max((snapshot.at for snapshot in consistent if UNCLEAN_TAG in snapshot.tags), default=0)
    clean = [snapshot for snapshot in consistent if UNCLEAN_TAG not in snapshot.tags]
    scheduled = [snapshot for snapshot in clean if snapshot.is_scheduled]
    return sorted({snapshot.id for snapshot in clean[:1] + scheduled[:1] if snapshot.at < unclean_at})


IN_PROGRESS_GRACE_NS = 24 * HOUR
"""Age up to which an inconsistent snapshot (taken while the volume was in use) is kept, because it may belong to a running
backup.
"""


def select_expired_snapshots(
    snapshots: Iterable[Snapshot],
    keep: Keep,
    now: Instant,
    zone: tzinfo = UTC,
    exempt: Collection[str] = (),
    only: Collection[str] | None = None,
) -> list[str]:
    """Return the IDs of a volume's snapshots to delete: leftovers of aborted backups, and those that the retention policy
    `keep` (last, daily, weekly, monthly) no longer covers. Days begin at midnight in the time zone `zone`.

    Manual snapshots and the IDs in `exempt` are always kept, and don't count toward the policy's limits. The same holds for
    those outside `only`, if it is given: they belong to other histories. Those of updates and moves don't count either. One of
    them is kept if it is the newest, or stands in for a recent period that has no scheduled snapshot.
    """
    listed = list(snapshots)
    own = {one.id for one in listed} if only is None else set(only)
    found = [one for one in listed if one.id in own]
    restorable = [one for one in restorable_snapshots(listed) if one.id in own]
    kept = {one.id for one in restorable if keep == Keep() or MANUAL_TAG in one.tags or one.id in exempt}
    expiring = [one for one in restorable if one.id not in kept]
    kept.update(one.id for one in restorable[:1])
    for number, period in _periods(keep, zone):
        scheduled = _latest_of_each(period, (one for one in expiring if one.is_scheduled))
        kept.update(list(scheduled.values())[:number])
        kept.update(list((_latest_of_each(period, expiring) | scheduled).values())[:number])
    needed = {one.tree for one in listed if one.id in kept or (one.id not in own and CONSISTENT_TAG not in one.tags)}
    for tree in needed:  # a live snapshot is valid only with its consistent twin
        same = [snapshot for snapshot in restorable if snapshot.tree == tree and CONSISTENT_TAG in snapshot.tags]
        if same and not any(snapshot.id in kept for snapshot in same):
            kept.add(same[0].id)
    restorable_ids = {snapshot.id for snapshot in restorable}
    return [
        snapshot.id
        for snapshot in found
        if snapshot.id not in kept and (snapshot.id in restorable_ids or snapshot.at < now - IN_PROGRESS_GRACE_NS)
    ]


def _latest_of_each(period: Callable[[Snapshot], object], newest_first: Iterable[Snapshot]) -> dict[object, str]:
    latest: dict[object, str] = {}
    for snapshot in newest_first:
        latest.setdefault(period(snapshot), snapshot.id)
    return latest


def _periods(keep: Keep, zone: tzinfo) -> tuple[tuple[int, Callable[[Snapshot], object]], ...]:
    def day(snapshot: Snapshot) -> datetime:
        return datetime.fromtimestamp(snapshot.at / SECOND, zone)

    return (
        (keep.last, lambda snapshot: snapshot.id),
        (keep.daily, lambda snapshot: day(snapshot).date()),
        (keep.weekly, lambda snapshot: day(snapshot).isocalendar()[:2]),
        (keep.monthly, lambda snapshot: (day(snapshot).year, day(snapshot).month)),
    )
