"""Retention policy for volume snapshots."""

from __future__ import annotations

from stackd.backup.snapshots import CONSISTENT_TAG, Snapshot, select_expired_snapshots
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
