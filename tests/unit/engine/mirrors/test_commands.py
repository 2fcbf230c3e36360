"""What `volume abandon`, `restore`, `move` and `rm` do to a volume in a mirror."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.base.time import MINUTE
from stackd.engine.admit.inputs import (
    MoveVolumes,
    RecordRestore,
    ReleaseVolume,
    RemoveStack,
    RemoveVolume,
    ReportNode,
    ReportSurvey,
    ReportVolumes,
)
from stackd.engine.state.model.data_operations import DataRollback, ReturningVolume, SavedVolume
from stackd.engine.state.status import VolumeBackup
from stackd.engine.state.values import BackupTarget, NodeState
from stackd.engine.state.values.data_identity import TargetSurvey
from stackd.engine.state.values.mirrors import Link, MirrorPhase
from stackd.engine.state.values.nodes import MirrorSupport
from stackd.manager.deploy.rollback_snapshots import present_copy
from stackd.manager.dispatcher.mirrors import mirror_assignments
from stackd.spec.stack import BackupSettings
from tests.support.builders.engine import TEST_USER
from tests.support.builders.mirrors import MirrorCluster, a_mirrored_database, mirrored, mounting
from tests.support.mirrors import kernel


def abandon(cluster, to="", name="data"):
    return cluster.submit(ReleaseVolume(name=name, to=to, principal=TEST_USER))


def restore(cluster, node, stage):
    backup = VolumeBackup(target="nas", snapshot="1234")
    return cluster.submit(RecordRestore(name="data", node=node, backup=backup, principal=TEST_USER, stage=stage))


def move(cluster, to):
    return cluster.submit(MoveVolumes(names=("data",), node=cluster.mirror().order.primary, to=to, principal=TEST_USER))


def remove(cluster, node, name="data"):
    return cluster.submit(RemoveVolume(name=name, node=node, principal=TEST_USER))


def alone_on_first_node():
    cluster = a_mirrored_database()
    cluster.lose(2)
    cluster.until(lambda: cluster.mirror().order.phase is MirrorPhase.ALONE)
    cluster.rounds(3)
    return cluster


def with_only_a_stale_copy():
    cluster = alone_on_first_node()
    cluster.lose(1)
    cluster.join(2)
    cluster.rounds(3)
    return cluster


@pytest.mark.parametrize("to", ["node2", "node3"])
def test_no_other_copy_can_be_chosen_while_one_serves(to):
    assert (
        abandon(a_mirrored_database(), to).message == "cannot choose other data for data: host1 is serving the mirror of data"
    )


def test_no_other_copy_can_be_chosen_while_the_primary_is_only_silent():
    cluster = alone_on_first_node()
    cluster.alive.discard("node1")
    cluster.submit(ReportNode(id="node1", state=NodeState.DOWN, host_answers=True))
    cluster.join(2)
    cluster.rounds(3)
    assert "is silent but its host is up" in abandon(cluster, "node2").message
    cluster.drain(1)
    assert abandon(cluster, "node2").changed


def test_a_user_can_choose_a_stale_copy_which_then_has_a_new_generation():
    cluster = with_only_a_stale_copy()
    (before,) = cluster.view.copies_of("data")
    assert abandon(cluster, "node2").changed
    (copy,) = cluster.view.copies_of("data")
    assert (copy.node_id, copy.holders, copy.identity.generation) == ("node2", before.holders, before.identity.generation + 1)
    with pytest.raises(kernel.BrokenGuaranteeError, match="lacks a confirmed write"):  # as the command has warned
        cluster.rounds(20)


def test_a_copy_that_was_catching_up_cannot_be_chosen():
    cluster = alone_on_first_node()
    cluster.join(2)
    cluster.until(lambda: cluster.mirror().order.phase is MirrorPhase.CATCHING_UP)
    cluster.lose(1)
    cluster.rounds(3)
    assert abandon(cluster, "node2").message == "host2 cannot serve the mirror of data: its copy is incomplete or damaged"


def test_a_node_without_any_data_cannot_be_chosen():
    assert abandon(with_only_a_stale_copy(), "node3").code == "volume.elsewhere"


def test_a_service_starts_empty_only_if_no_copy_is_left():
    cluster = with_only_a_stale_copy()
    old = cluster.mirror().id
    assert abandon(cluster).hint == "use it: `stackd volume abandon data --to host2`"
    cluster.lose(2)
    assert abandon(cluster).changed
    cluster.settle()
    assert (cluster.serving_nodes(), cluster.pair()) == (["node3"], (3,))
    cluster.join(1)
    cluster.rounds(10)
    assert cluster.view.mirrors.get(old).is_retired
    assert cluster.drbd.mirrors[old].host("node1").files.has_all


def test_a_restore_goes_into_a_mirror_that_serves():
    cluster = a_mirrored_database()
    key = cluster.mirror().id
    assert restore(cluster, "node2", "started").hint == "restore it with --to host1; both copies then get the data"
    assert restore(cluster, "node1", "started").changed
    assert restore(cluster, "node1", "done").changed
    assert cluster.mirror().id == key


def test_a_restore_on_a_third_node_replaces_a_lost_mirror_only_once_it_has_succeeded():
    cluster = alone_on_first_node()
    cluster.lose(1)
    old = cluster.mirror().id
    restore(cluster, "node3", "started")
    restore(cluster, "node3", "done")
    assert cluster.mirror().id == old
    assert abandon(cluster, "node3").changed
    cluster.join(4)
    cluster.until_whole()
    assert (cluster.pair(), cluster.serving_nodes()) == ((3, 4), ["node3"])


def test_a_restore_on_the_node_with_the_stale_copy_keeps_that_copy():
    cluster = with_only_a_stale_copy()
    old = cluster.mirror().id
    restore(cluster, "node2", "started")
    cluster.rounds(5)
    assert cluster.serving_nodes() == []
    restore(cluster, "node2", "done")
    abandon(cluster, "node2")
    cluster.until_whole()
    assert cluster.serving_nodes() == ["node2"]
    assert cluster.drbd.mirrors[old].host("node2").files is not None


@pytest.mark.parametrize(("to", "pair"), [("node2", (2, 1)), ("node3", (3, 1))])
def test_a_move_needs_no_backup_and_stops_the_service_once(to, pair):
    cluster = a_mirrored_database()
    assert move(cluster, to).changed
    cluster.until_whole()
    assert (cluster.pair(), cluster.serving_nodes(), len(cluster.tasks())) == (pair, [to], 2)
    assert "mirror.broken" not in cluster.event_kinds()


def test_a_move_is_refused_to_a_node_that_cannot_hold_a_copy_and_ends_if_its_node_dies():
    cluster = a_mirrored_database(nodes=4)
    cluster.set_support(4, MirrorSupport(obstacle="its kernel lacks DRBD"))
    assert move(cluster, "node4").message == "cannot move the mirror of data to host4: its kernel lacks DRBD"
    assert move(cluster, "node1").code == "volume.there"
    move(cluster, "node3")
    cluster.lose(3)
    assert not cluster.mirror().moves_to
    cluster.rounds(12, MINUTE)
    cluster.until_whole()
    assert cluster.pair() == (1, 2)


def test_a_drain_waits_for_a_second_copy_that_is_catching_up():
    cluster = alone_on_first_node()
    cluster.join(2)
    cluster.until(lambda: cluster.mirror().report_of("node1").copy.link is Link.SYNCING)
    cluster.drain(1)
    assert cluster.serving_nodes() == ["node1"]
    cluster.until(lambda: cluster.serving_nodes() == ["node2"])


def test_only_a_copy_that_no_order_names_can_be_deleted():
    cluster = a_mirrored_database()
    move(cluster, "node3")
    cluster.until_whole()
    assert remove(cluster, "node1").message == "host1 has the second copy of the mirror of data"
    assert remove(cluster, "node2").changed
    cluster.until(lambda: cluster.mirror().report_of("node2") is None)
    assert not cluster.mirror().discarded
    assert cluster.drbd.mirrors[cluster.mirror().id].host("node2").files is None


def test_a_mirror_is_deleted_with_its_last_volume():
    cluster = a_mirrored_database(spec=mounting("data", "uploads"))
    cluster.submit(RemoveStack(name="shop", principal=TEST_USER))
    cluster.until(lambda: not cluster.view.services)
    for name, left in (("uploads", ("data",)), ("data", ())):
        assert remove(cluster, "node1", name).code == "volume.needed"
        abandon(cluster, name=name)
        assert remove(cluster, "node1", name).changed
        assert [one.volumes for one in mirror_assignments(cluster.view, "node1", b"key")] == [left]
        cluster.submit(ReportVolumes(node_id="node1", removed=(name,)))
        assert cluster.view.mirror_of(name) is None
    cluster.until(lambda: not cluster.view.mirrors)


def test_a_volume_that_no_task_has_ever_mounted_can_be_deleted():
    cluster = a_mirrored_database()
    cluster.deploy(("web", mounting("data"), mirrored()), ("idle", mounting("spare"), mirrored(replicas=0)))
    cluster.until_whole("spare")
    primary = cluster.mirror("spare").order.primary
    assert remove(cluster, primary, "spare").message == "volume spare is mounted by shop_idle"
    cluster.run(mounting("data"), mirrored())
    assert remove(cluster, primary, "spare").changed
    cluster.submit(ReportVolumes(node_id=primary, removed=("spare",)))
    cluster.until(lambda: len(cluster.view.mirrors) == 1)


def test_a_rollback_with_data_goes_on_at_the_new_primary():
    cluster = a_mirrored_database()
    (copy,) = cluster.view.copies_of("data")
    saved = SavedVolume(name="data", lineage=copy.identity.lineage, target="nas", snapshot="1234", at=cluster.now)
    volumes = (ReturningVolume(saved=saved, node_id="node1"),)
    rollback = DataRollback(id="r1", target="", stacks=("shop",), volumes=volumes, principal=TEST_USER, started_at=cluster.now)
    cluster.put(replace(cluster.view.cluster, data_rollback=rollback))
    cluster.lose(1)
    cluster.until(lambda: cluster.pair() == (2, 1))
    assert [volume.node_id for volume in cluster.view.cluster.data_rollback.volumes] == ["node2"]
    assert present_copy(cluster.view, saved).node_id == "node2"


def test_a_missing_volume_is_restored_into_its_mirror_before_any_task_starts():
    cluster = MirrorCluster()
    target = BackupTarget(name="nas", location="/nas", sealed=b"", created_at=cluster.now)
    cluster.put(replace(cluster.view.cluster, backup_targets=(target,)))
    cluster.drain(1)
    cluster.run(mounting("data"), mirrored(restores_missing=True, backup=BackupSettings(schedule="@daily")))
    cluster.submit(ReportSurvey(survey=TargetSurvey(target="nas", at=cluster.now)))
    cluster.rounds(20)
    assert cluster.waits()[1] == "restoring volume data on host2, if it has a backup"
    restore(cluster, "node2", "started")
    restore(cluster, "node2", "done")
    cluster.until_whole()
    assert cluster.serving_nodes() == ["node2"]
