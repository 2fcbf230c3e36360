"""Tests of backup due times, warnings and problems."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.api.agent.volumes import BACKUP_FEATURE
from stackd.base.time import DAY, HOUR, MINUTE, Instant
from stackd.engine.state.status import Volume, VolumeBackup
from stackd.engine.state.values import BackupTarget
from stackd.manager.views.volumes.backups import backup_problems
from stackd.manager.volumes.backup_policy import backup_warnings, due_at, scheduled_backups
from stackd.spec.stack import BackupSettings, ContainerSpec, Mount, MountType
from tests.support.builders.engine import NO_WAIT, TaskSpec, ToyCluster, settings

AT_THREE = BackupSettings(schedule="0 3 * * *", to="nas")
MONDAY = 20_000 * DAY


def a_copy(since: int = MONDAY, **backup: object) -> Volume:
    known = VolumeBackup(target="nas", **backup) if backup else None
    return Volume(name="shop_data", node_id="node1", since=Instant(since), backup=known)


def test_backup_is_due_at_the_first_scheduled_time_after_the_last_backup() -> None:
    assert due_at(a_copy(), AT_THREE) == MONDAY + 3 * HOUR
    assert due_at(a_copy(0), AT_THREE) is None, "nothing was written yet"
    made = MONDAY + 3 * HOUR + MINUTE
    assert due_at(a_copy(at=made, snapshot="a"), AT_THREE) == MONDAY + DAY + 3 * HOUR
    after_a_week = MONDAY + 7 * DAY + 12 * HOUR
    assert due_at(a_copy(at=after_a_week, snapshot="b"), AT_THREE) == MONDAY + 8 * DAY + 3 * HOUR, "one backup, and not seven"


def test_failed_backup_is_retried_with_increasing_delays() -> None:
    due = MONDAY + 3 * HOUR
    pauses = []
    failed = due + MINUTE
    for _ in range(8):
        again = due_at(a_copy(failed_at=failed, error="no route to host"), AT_THREE)
        assert again is not None
        pauses.append((again - failed) // MINUTE)
        failed = again
    assert pauses == [1, 2, 4, 8, 16, 32, 60, 60]


def test_retry_of_a_failed_backup_is_no_later_than_the_next_scheduled_time() -> None:
    failed = MONDAY + 5 * HOUR + MINUTE
    often = BackupSettings(schedule="*/2 * * * *")
    assert due_at(a_copy(failed_at=failed, error="no route to host"), often) == failed + MINUTE


def a_shop(backup: BackupSettings = AT_THREE, *mounts: str) -> ToyCluster:
    cluster = ToyCluster(nodes=1)
    volumes = tuple(Mount(type=MountType.VOLUME, source=name, target=f"/{name}") for name in mounts)
    cluster.run(TaskSpec(container=ContainerSpec(image="v1", mounts=volumes), restart=NO_WAIT), settings(1, backup=backup))
    cluster.settle()
    return cluster


def test_obstacles_to_scheduled_backups_produce_warnings() -> None:
    cluster = a_shop(AT_THREE, "shop_data")
    assert [one.message for one in backup_warnings(cluster.view, "shop")] == [
        "shop_web is set to be backed up to the target nas, which does not exist",
        "shop_web can't be backed up on host1: restic is not installed",
    ]
    target = BackupTarget(name="nas", location="/nas", sealed=b"", created_at=Instant(1))
    cluster.put(replace(cluster.view.cluster, backup_targets=(target,)))
    cluster.describe_node(1, features=(BACKUP_FEATURE,))
    assert list(backup_warnings(cluster.view, "shop")) == []
    assert [one.message for one in backup_warnings(a_shop().view, "shop")] == ["shop_web has a backup schedule but no volume"]


def test_failed_backup_is_a_problem_until_one_succeeds() -> None:
    cluster = a_shop(AT_THREE, "shop_data")
    ((copy, service, _),) = scheduled_backups(cluster.view)
    assert (copy.name, service.name) == ("shop_data", "shop_web")
    assert list(backup_problems(cluster.view, cluster.now)) == []
    cluster.put(replace(copy, backup=VolumeBackup(target="nas", failed_at=Instant(9), error="no route to host")))
    (problem,) = backup_problems(cluster.view, cluster.now)
    assert (problem.level, problem.why) == ("act", "no route to host; no backup has succeeded yet")
