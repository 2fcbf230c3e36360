"""Retention policy for volume snapshots."""

from __future__ import annotations

from stackd.backup.histories import History, UntaggedSpan
from stackd.backup.snapshots import BEFORE_UPDATE_TAG, CONSISTENT_TAG, MOVE_TAG, Snapshot, select_expired_snapshots
from stackd.base.time import DAY, HOUR, Instant
from stackd.spec.stack import Keep

NOW = Instant(1_000 * DAY)


def a_snapshot(days_ago: float, tree: str = "", *tags: str) -> Snapshot:
    at = Instant(round(NOW - days_ago * DAY))
    return Snapshot(id=f"{days_ago:g}", at=at, tree=tree or f"tree {days_ago}", tags=tags or (CONSISTENT_TAG,))


def kept(keep: Keep, *snapshots: Snapshot) -> list[str]:
    gone = select_expired_snapshots(snapshots, keep, NOW)
    return [one.id for one in snapshots if one.id not in gone]


def test_retention_keeps_the_latest_snapshot_of_each_day_week_and_month() -> None:
    twice_a_day = [a_snapshot(number / 2 + 0.1) for number in range(200)]
    assert kept(Keep(), *twice_a_day) == [one.id for one in twice_a_day]
    assert kept(Keep(last=3), *twice_a_day) == ["0.1", "0.6", "1.1"]
    assert kept(Keep(daily=3), *twice_a_day) == ["0.1", "1.1", "2.1"]
    assert len(kept(Keep(last=1, weekly=5), *twice_a_day)) == 5
    assert len(kept(Keep(daily=7, weekly=4, monthly=3), *twice_a_day)) in (11, 12)


def test_retention_keeps_a_consistent_snapshot_while_an_identical_live_snapshot_relies_on_it() -> None:
    unchanged, whole, old = a_snapshot(1, "same", "node:a"), a_snapshot(2, "same"), a_snapshot(3)
    assert kept(Keep(last=1), unchanged, whole, old) == ["1", "2"]


def test_retention_removes_snapshots_of_aborted_backups_after_a_day() -> None:
    under_way, broken_off = a_snapshot(HOUR / DAY, "", "node:a"), a_snapshot(2, "", "node:a")
    assert kept(Keep(), under_way, a_snapshot(1.5), broken_off) == [under_way.id, "1.5"]


def expired(history, *snapshots):
    return select_expired_snapshots(snapshots, Keep(last=1), NOW, only=[one.id for one in history.select(snapshots)])


def test_retention_neither_deletes_nor_counts_the_snapshots_of_another_cluster():
    ours, theirs = History("new"), History("lost")
    found = [a_snapshot(days, "", CONSISTENT_TAG, *one.tags) for days, one in enumerate((theirs, ours, ours, theirs))]
    assert expired(ours, *found, a_snapshot(9, "", *theirs.tags)) == ["2"]


def test_retention_keeps_its_own_consistent_twin_although_another_cluster_has_one():
    ours, theirs = History("copy"), History("original")
    twins = [a_snapshot(days, "same", CONSISTENT_TAG, *one.tags) for days, one in ((2, theirs), (3, ours))]
    assert expired(ours, a_snapshot(1, "same", *ours.tags), *twins) == []


def test_retention_adopts_untagged_snapshots_only_from_the_node_and_lifetime_of_the_copy():
    ours = History("upgraded", untagged=UntaggedSpan("a", NOW - 5 * DAY, NOW - 2 * DAY))
    found = [a_snapshot(days, "", CONSISTENT_TAG, tag) for days, tag in ((3, "node:a"), (4, "node:b"), (6, "node:a"))]
    found.append(a_snapshot(0, "", CONSISTENT_TAG, *ours.tags))
    assert expired(ours, *found) == ["3"]
    assert expired(ours, *found, a_snapshot(1, "", CONSISTENT_TAG, "node:a")) == [], "another cluster has a node a"


def test_snapshots_of_updates_and_moves_displace_no_scheduled_one() -> None:
    nightly = [a_snapshot(day + 0.9) for day in range(4)]
    releases = [a_snapshot(day + 0.5, "", CONSISTENT_TAG, BEFORE_UPDATE_TAG) for day in range(4)]
    found = *nightly, *releases, a_snapshot(1.2, "", CONSISTENT_TAG, MOVE_TAG)
    assert kept(Keep(last=2), *found) == kept(Keep(daily=2), *found) == ["0.9", "1.9", "0.5"]


def test_a_snapshot_before_an_update_stands_in_for_a_day_without_a_scheduled_one() -> None:
    releases = [a_snapshot(day + 0.5, "", CONSISTENT_TAG, BEFORE_UPDATE_TAG) for day in range(4)]
    assert kept(Keep(daily=3), a_snapshot(0.1), *releases) == ["0.1", "1.5", "2.5"]
