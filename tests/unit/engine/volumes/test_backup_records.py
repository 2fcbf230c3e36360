"""Tests of backup records, volume moves, and the task restarts that they need."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.base.time import SECOND, Instant
from stackd.engine.admit.inputs import (
    MoveVolumes,
    RecordRestore,
    Rejected,
    ReportBackup,
    RestartVolumeUsers,
    UpdateCluster,
    UpdateNode,
)
from stackd.engine.state.status import VolumeBackup
from stackd.engine.state.values import SYSTEM, Availability
from stackd.engine.state.volumes.restore_history import data_history
from stackd.spec.stack import BackupSettings, RestartCondition
from tests.support.builders.engine import QUICK, ToyCluster, settings
from tests.unit.engine.volumes.backup_records_support import a_database


def restart_users(cluster: ToyCluster, node_id: str) -> object:
    return cluster.submit(RestartVolumeUsers(name="shop_data", node=node_id, reason="its volume is restored", principal=SYSTEM))


def test_restarting_volume_users_replaces_tasks_regardless_of_restart_policy() -> None:
    for condition in RestartCondition:
        cluster = ToyCluster(nodes=2)
        cluster.run(a_database(condition=condition), settings(1))
        cluster.settle()
        (before,) = cluster.running()
        restart_users(cluster, before.node_id)
        cluster.settle()
        (now,) = cluster.running()
        assert (now.node_id, now.why_made) == (before.node_id, "its volume is restored")
        assert now.id != before.id
        assert cluster.view.tasks.get(before.id).why_stopped == "its volume is restored"
        assert now.failures == 0


def test_failed_backup_keeps_the_record_of_the_last_successful_one() -> None:
    cluster = ToyCluster(nodes=1)
    cluster.run(a_database(), settings(1))
    cluster.settle()
    (copy,) = cluster.view.volumes.values()

    def report(**fields: str) -> VolumeBackup:
        backup = VolumeBackup(target="nas", **fields)
        cluster.submit(ReportBackup(name=copy.name, node=copy.node_id, backup=backup, principal=SYSTEM))
        found = cluster.view.volumes.get(copy.key).backup
        assert found is not None
        return found

    good = report(snapshot="5f3a")
    assert (good.at, good.error) == (cluster.view.now, "")
    cluster.rounds(1, SECOND)
    bad = report(error="no route to host")
    assert (bad.at, bad.snapshot, bad.error) == (good.at, "5f3a", "no route to host")
    assert bad.failed_at > good.at
    assert report(snapshot="6a4b").error == ""


def test_cluster_state_backup_is_recorded_in_the_cluster_record() -> None:
    cluster = ToyCluster(nodes=1)
    cluster.submit(UpdateCluster(principal=SYSTEM, backup=BackupSettings(schedule="@daily", to="nas")))
    for backup in (VolumeBackup(target="nas", snapshot="5f3a"), VolumeBackup(target="nas", error="no route to host")):
        cluster.submit(ReportBackup(name="", node="", backup=backup, principal=SYSTEM))
    last = cluster.view.cluster.last_backup
    assert last is not None
    assert (last.snapshot, last.error) == ("5f3a", "no route to host")
    cluster.submit(UpdateCluster(principal=SYSTEM, no_backup=True))
    assert cluster.view.cluster.backup is None


def test_restore_records_the_restored_volume_and_the_previous_data() -> None:
    cluster = ToyCluster(nodes=1)
    backup = VolumeBackup(target="nas", at=Instant(5), snapshot="5f3a")
    cluster.submit(RecordRestore(name="data", node="node1", backup=backup, kept="data.before-5f3a", principal=SYSTEM))
    found = {copy.name: copy.backup for copy in cluster.view.volumes.values()}
    assert found == {"data": replace(backup, restored_as=1), "data.before-5f3a": None}


def test_restarting_volume_users_is_rejected_during_an_update() -> None:
    cluster = ToyCluster(nodes=1)
    cluster.run(a_database(), settings(1, update=QUICK))
    cluster.settle()
    (before,) = cluster.running()
    cluster.run(a_database("v2"), settings(1, update=QUICK))
    reply = restart_users(cluster, before.node_id)
    assert isinstance(reply, Rejected)
    assert reply.code == "volume.rollout"


def test_volume_move_reschedules_the_task_and_keeps_the_old_copy() -> None:
    cluster = ToyCluster(nodes=3)
    cluster.run(a_database(), settings(1))
    cluster.settle()
    (before,) = cluster.running()
    to = next(f"node{number}" for number in (1, 2, 3) if f"node{number}" != before.node_id)
    cluster.submit(MoveVolumes(names=("shop_data",), node=before.node_id, to=to, principal=SYSTEM))
    cluster.settle()
    (now,) = cluster.running()
    assert now.node_id == to
    assert {copy.node_id: bool(copy.holders) for copy in cluster.view.volumes.values()} == {before.node_id: False, to: True}
    again = cluster.submit(MoveVolumes(names=("shop_data",), node=before.node_id, to=to, principal=SYSTEM))
    assert isinstance(again, Rejected)


def test_task_pinned_to_a_drained_node_suggests_a_volume_move_and_starts_after_it() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(a_database(), settings(1))
    cluster.settle()
    (before,) = cluster.running()
    (to,) = {node.id for node in cluster.view.nodes.values()} - {before.node_id}
    cluster.submit(UpdateNode(id=before.node_id, availability=Availability.DRAIN, principal=SYSTEM))
    cluster.rounds(20, SECOND)
    (waiting,) = cluster.live()
    assert "move the data: `stackd volume move shop_data --to NODE`" in cluster.view.status_of(waiting.id).error

    cluster.submit(MoveVolumes(names=("shop_data",), node=before.node_id, to=to, principal=SYSTEM))
    assert cluster.view.tasks.get(waiting.id).node_id == to
    cluster.settle()
    assert [task.id for task in cluster.running()] == [waiting.id]


def test_task_pinned_to_a_down_node_suggests_restoring_the_backup() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(a_database(), settings(1))
    cluster.settle()
    (copy,) = cluster.view.volumes.values()
    made = VolumeBackup(target="nas", snapshot="5f3a")
    cluster.submit(ReportBackup(name=copy.name, node=copy.node_id, backup=made, principal=SYSTEM))
    cluster.crash(int(copy.node_id.removeprefix("node")))
    cluster.rounds(50, SECOND)
    errors = [cluster.view.status_of(task.id).error for task in cluster.live()]
    assert any("restore its backup: `stackd volume restore shop_data --to NODE`, or start without" in text for text in errors)


@pytest.mark.parametrize("is_borrowed", [True, False])
def test_restore_of_another_clusters_snapshot_begins_a_trial_in_a_cluster_without_backups(is_borrowed: bool) -> None:
    cluster = ToyCluster(nodes=1)
    backup = VolumeBackup(target="nas", at=Instant(5), snapshot="5f3a")
    cluster.submit(RecordRestore(name="data", node="node1", backup=backup, is_borrowed=is_borrowed, principal=SYSTEM))
    history = data_history(cluster.view)
    assert (history.is_trial, "data" in history.borrowed) == (is_borrowed, is_borrowed)
