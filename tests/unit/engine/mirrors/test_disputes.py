"""A mirror whose record may be older than what its nodes have stored."""

from __future__ import annotations

import pytest

from stackd.base.time import MINUTE
from stackd.engine.admit.inputs import FullPass, ReleaseVolume, ReportClusterRestore, ReportCopies, ReportMirrors
from stackd.engine.state.services.task_waits import MIRROR_UNAVAILABLE
from stackd.engine.state.store import Store
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.data_identity import DiskState, FoundCopy
from stackd.engine.state.volumes.copies import expected_copies
from stackd.manager.dispatcher.mirrors import mirror_assignments
from tests.support.builders.engine import TEST_USER
from tests.support.builders.mirrors import MirrorCluster, a_mirrored_database, mirrored, mounting


def back_up(cluster):
    return b"".join(cluster.store.freeze().chunks())


def go_back(cluster, backup, notice=None):
    """Replace the state with an earlier one. The nodes that are alive connect to it."""
    cluster.store = Store.restore(backup)
    cluster.wakeups.clear()
    cluster.submit(*([notice] if notice else []), FullPass())
    for node in list(cluster.view.nodes.values()):
        number = int(node.id.removeprefix("node"))
        if node.id in cluster.alive:
            cluster.submit(ReportCopies(node_id=node.id, found=()))
            cluster.join(number)
        else:
            cluster.crash(number)


def fail_over(cluster):
    cluster.lose(1)
    cluster.until(lambda: cluster.serving_nodes() == ["node2"])
    cluster.rounds(3)


def test_a_restore_withholds_all_orders_and_stops_no_task():
    cluster = a_mirrored_database()
    epoch, tasks = cluster.mirror().order.epoch, cluster.tasks()
    go_back(cluster, back_up(cluster), ReportClusterRestore())
    assert cluster.mirror().reports == ()
    assert [one.order for one in mirror_assignments(cluster.view, "node1", b"key")] == [None]
    assert [copy.is_disputed for copy in expected_copies(cluster.view, "node1")] == [True]
    cluster.until_whole()
    assert cluster.mirror().order.epoch > epoch
    assert cluster.tasks() == tasks


def test_the_dispute_waits_for_every_node_that_is_not_down():
    cluster = a_mirrored_database()
    go_back(cluster, back_up(cluster), ReportClusterRestore())
    cluster.alive.discard("node3")
    cluster.rounds(10)
    assert cluster.mirror().unheard == ("node3",)
    cluster.submit(ReportMirrors(node_id="node3", reports=(), unknown=(cluster.mirror().id,)))
    assert cluster.mirror().is_disputed
    cluster.crash(3)
    assert not cluster.mirror().is_disputed


@pytest.mark.parametrize(
    "notice", [ReportClusterRestore(), FullPass(recoveries=1), None], ids=["restore", "force-new", "unnoticed"]
)
def test_an_old_primary_does_not_overwrite_the_node_that_has_taken_over(notice):
    cluster = a_mirrored_database()
    backup = back_up(cluster)
    fail_over(cluster)
    cluster.alive.add("node1")
    go_back(cluster, backup, notice)
    cluster.until(lambda: cluster.pair() == (2, 1))
    cluster.until_whole()
    assert cluster.serving_nodes() == ["node2"]
    assert [copy.node_id for copy in cluster.view.copies_of("data")] == ["node2"]


def test_nothing_starts_while_a_node_that_may_have_taken_over_is_away():
    cluster = a_mirrored_database()
    backup = back_up(cluster)
    fail_over(cluster)
    cluster.cut_power(2)
    cluster.alive.add("node1")
    go_back(cluster, backup, ReportClusterRestore())
    cluster.rounds(20, MINUTE)
    reason, message = cluster.waits()
    assert reason == MIRROR_UNAVAILABLE
    assert message.startswith(
        "the cluster's record of the mirror of data may be outdated, and host2 reported no copy; bring host2"
    )
    assert cluster.submit(ReleaseVolume(name="data", to="node1", principal=TEST_USER)).changed
    assert (cluster.mirror().is_disputed, cluster.pair()) == (False, (1, 2))


def test_a_second_leader_after_a_recovery_disputes_nothing():
    cluster = a_mirrored_database()
    go_back(cluster, back_up(cluster), FullPass(recoveries=0))
    assert not cluster.mirror().is_disputed


def test_a_mirror_that_the_restored_state_lacks_is_taken_over_with_the_identity_on_its_disk():
    cluster = MirrorCluster()
    cluster.run(mounting("data"))
    cluster.settle()
    backup = back_up(cluster)
    cluster.run(mounting("data"), mirrored())
    cluster.until_whole()
    key = cluster.mirror().id
    fail_over(cluster)
    (copy,) = cluster.view.copies_of("data")
    cluster.alive.add("node1")
    go_back(cluster, backup, ReportClusterRestore())
    cluster.submit(ReportCopies(node_id="node2", found=(FoundCopy(name="data", state=DiskState.FILLED, mark=copy.identity),)))
    cluster.until(lambda: cluster.view.mirror_of("data") is not None and cluster.serving_nodes() == ["node2"])
    cluster.until_whole()
    assert (cluster.mirror().id, cluster.mirror().volumes) == (key, ("data",))
    (moved,) = cluster.view.copies_of("data")
    assert (moved.holders, moved.identity, moved.candidacy) == (copy.holders, copy.identity, None)


def test_a_mirror_that_is_being_created_gives_way_to_one_that_a_node_reports():
    cluster = MirrorCluster()
    backup = back_up(cluster)
    cluster.run(mounting("data"), mirrored())
    cluster.until_whole()
    key = cluster.mirror().id
    go_back(cluster, backup, ReportClusterRestore())
    cluster.run(mounting("data"), mirrored())
    cluster.until_whole()
    cluster.until(lambda: len(cluster.view.mirrors) == 1)
    assert cluster.mirror().id == key
    assert [cluster.state(task) for task in cluster.live()] == [TaskState.RUNNING]


def test_an_unknown_mirror_that_never_got_its_volume_is_deleted():
    cluster = MirrorCluster()
    cluster.run(mounting("data"))
    cluster.settle()
    backup = back_up(cluster)
    cluster.drbd.errors[cluster.serving_nodes()[0]] = "volume data needs 3 GiB"
    cluster.run(mounting("data"), mirrored())
    cluster.until(lambda: cluster.mirror().is_whole)
    go_back(cluster, backup, ReportClusterRestore())
    cluster.until(lambda: "mirror.ended" in cluster.event_kinds() and not cluster.view.mirrors)
    cluster.settle()
