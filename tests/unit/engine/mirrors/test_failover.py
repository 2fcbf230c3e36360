"""What the leader does when a mirror's node dies, falls silent, is drained or is removed."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.base.time import MINUTE, SECOND
from stackd.engine.admit.inputs import ReportCopies, ReportNode
from stackd.engine.mirrors import stage
from stackd.engine.state.faults import FAULT
from stackd.engine.state.services.task_waits import MIRROR_BUSY, MIRROR_UNAVAILABLE
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import HOST_SHUTDOWN, Availability, NodeState
from stackd.engine.state.values.data_identity import DiskState, FoundCopy
from stackd.engine.state.values.mirrors import MirrorPhase
from stackd.engine.state.values.nodes import MirrorSupport
from stackd.engine.state.values.reboots import Reboot, RebootStage
from tests.support.builders.engine import on, settings
from tests.support.builders.mirrors import MirrorCluster, a_mirrored_database, mirrored, mounting


def step_until_primary_is(cluster, node_id):
    """Run until the leader chooses a node, and return the state right after that log entry."""
    seen = []
    decide = cluster._decide

    def watch(inputs):
        decision = decide(inputs)
        if not seen and cluster.mirror().order.primary == node_id:
            seen.append(cluster.store.freeze().view)
        return decision

    cluster._decide = watch
    cluster.until(lambda: bool(seen))
    return seen[0]


def test_a_new_service_waits_for_its_mirror_and_then_runs_on_the_primary():
    cluster = MirrorCluster()
    cluster.run(mounting("data"), mirrored())
    assert cluster.waits() == (MIRROR_BUSY, "the mirror of data is being created on host1")
    cluster.until_whole()
    assert cluster.serving_nodes() == ["node1"]
    assert cluster.mirror().volumes == ("data",)
    assert not cluster.mirror().incomplete_since
    kinds = [kind for kind in cluster.event_kinds() if kind.startswith("mirror.")]
    assert sorted(kinds) == ["mirror.created", "mirror.filled", "mirror.paired", "mirror.whole"]


@pytest.mark.parametrize("is_noticed", [False, True])
def test_the_step_that_chooses_the_second_copy_also_starts_the_task_there(is_noticed):
    cluster = a_mirrored_database()
    (copy,) = cluster.view.copies_of("data")
    (cluster.lose if is_noticed else cluster.cut_power)(1)
    view = step_until_primary_is(cluster, "node2")
    (task,) = [task for task in view.tasks_of_node("node2") if task.desired is TaskState.RUNNING]
    assert view.status_of(task.id).state is TaskState.ASSIGNED
    (moved,) = view.copies_of("data")
    assert (moved.node_id, moved.hostname, moved.identity, moved.holders) == ("node2", "host2", copy.identity, copy.holders)
    assert {opened.node_id for writer in view.data_writers.get("shop_web").writers for opened in writer.copies} == {"node2"}
    assert "mirror.failed_over" in cluster.event_kinds()
    assert not cluster.mirror().is_planned


def test_the_choice_waits_ten_seconds_for_a_primary_that_seems_ready_and_not_for_one_that_is_down():
    cluster = a_mirrored_database()
    cluster.cut_power(1)
    cluster.until(lambda: cluster.mirror().order.phase is MirrorPhase.CHOOSING)
    cluster.rounds(9, SECOND)
    assert cluster.pair() == (1, 2)
    cluster.round(SECOND)
    assert cluster.pair() == (2, 1)

    cluster = a_mirrored_database()
    cluster.lose(1)
    cluster.rounds(5)
    assert cluster.pair() == (2, 1)


def test_a_task_with_fence_still_waits_for_the_lease():
    cluster = a_mirrored_database(spec=mounting("data", fence=True))
    cluster.lose(1)
    cluster.rounds(20, SECOND)
    assert (cluster.pair(), cluster.serving_nodes()) == ((2, 1), [])
    cluster.rounds(15, SECOND)
    assert cluster.serving_nodes() == ["node2"]


def test_a_broken_link_between_live_nodes_stops_no_task():
    cluster = a_mirrored_database()
    tasks = cluster.tasks()
    cluster.drbd.cut_links("node1")
    cluster.until(lambda: not cluster.mirror().is_whole)
    cluster.until_whole()
    assert cluster.tasks() == tasks


@pytest.mark.parametrize("number", [1, 2])
def test_a_silent_daemon_moves_nothing_while_the_copies_are_connected(number):
    cluster = a_mirrored_database()
    order, (task,) = cluster.mirror().order, cluster.live()
    cluster.alive.discard(f"node{number}")
    cluster.submit(ReportNode(id=f"node{number}", state=NodeState.DOWN, host_answers=True))
    cluster.rounds(30, MINUTE)
    assert cluster.mirror().order == order
    cluster.join(number)
    cluster.until_whole()
    assert [one.id for one in cluster.live()] == [task.id]


def test_the_old_primary_returns_as_the_second_copy_and_its_late_report_disputes_nothing():
    cluster = a_mirrored_database()
    (copy,) = cluster.view.copies_of("data")
    cluster.lose(1)
    cluster.until(lambda: cluster.serving_nodes() == ["node2"])
    cluster.join(1)
    cluster.submit(ReportCopies(node_id="node1", found=(FoundCopy(name="data", state=DiskState.FILLED, mark=copy.identity),)))
    cluster.until_whole()
    assert cluster.pair() == (2, 1)
    assert [one.node_id for one in cluster.view.copies_of("data") if one.holders] == ["node2"]
    assert len(cluster.view.copies_of("data")) == 1


def test_a_mirror_fails_over_and_back_without_losing_its_holder():
    cluster = a_mirrored_database()
    for number, other in ((1, 2), (2, 1), (1, 2)):
        cluster.cut_power(number)
        cluster.until(lambda other=other: cluster.serving_nodes() == [f"node{other}"])
        cluster.join(number)
        cluster.until_whole()
        (copy,) = cluster.view.copies_of("data")
        assert (copy.node_id, len(copy.holders)) == (f"node{other}", 1)


def test_a_stale_copy_never_starts_and_the_task_says_why():
    cluster = a_mirrored_database(nodes=2)
    cluster.lose(2)
    cluster.until(lambda: cluster.mirror().order.phase is MirrorPhase.ALONE)
    cluster.rounds(3)
    cluster.lose(1)
    cluster.join(2)
    cluster.rounds(30, MINUTE)
    assert cluster.waits() == (
        MIRROR_UNAVAILABLE,
        "the only current copy of the mirror of data is on host1, which is down; bring host1 back, or use the copy on host2, "
        "which may lack confirmed writes: `stackd volume abandon data --to host2`",
    )
    cluster.join(1)
    cluster.until_whole()
    assert cluster.serving_nodes() == ["node1"]


def test_the_second_copy_is_rebuilt_elsewhere_once_its_node_counts_as_lost():
    cluster = a_mirrored_database()
    cluster.lose(2)
    cluster.rounds(5)
    cluster.rounds(9, MINUTE)
    assert cluster.pair() == (1, 2)
    cluster.round(MINUTE)
    assert cluster.pair() == (1, 3)
    cluster.until_whole()
    cluster.join(2)
    cluster.rounds(10)
    assert cluster.pair() == (1, 3)
    assert cluster.mirror().report_of("node2").order == cluster.mirror().order  # it keeps its copy, detached


def test_a_node_that_is_being_rebooted_keeps_its_place():
    cluster = a_mirrored_database()
    reboot = Reboot(stage=RebootStage.REBOOTING, at=cluster.now, availability=Availability.ACTIVE, boot="")
    cluster.put(replace(cluster.view.nodes.get("node2"), reboot=reboot))
    cluster.lose(2)
    cluster.rounds(30, MINUTE)
    assert cluster.pair() == (1, 2)


def test_a_lost_secondary_stays_in_the_order_while_no_other_node_can_hold_a_copy():
    cluster = a_mirrored_database()
    cluster.set_support(3, MirrorSupport(free_bytes=1))
    cluster.lose(2)
    cluster.rounds(20, MINUTE)
    assert cluster.pair() == (1, 2)
    cluster.join(4)
    assert cluster.pair() == (1, 4)


def test_a_secondary_that_returns_without_drbd_is_replaced_after_the_same_wait():
    cluster = a_mirrored_database()
    cluster.lose(2)
    cluster.rounds(5)
    cluster.set_support(2, MirrorSupport(obstacle="its kernel lacks DRBD"))
    cluster.alive.discard("node2")
    cluster.rounds(11, MINUTE)
    assert cluster.pair() == (1, 3)


def test_a_removed_secondary_is_replaced_at_once():
    cluster = a_mirrored_database()
    cluster.lose(2)
    cluster.remove_node(2)
    cluster.until(lambda: cluster.pair() == (1, 3), limit=10)
    cluster.until_whole()
    assert cluster.mirror().report_of("node2") is None


def test_a_removed_primary_fails_over_and_is_replaced():
    cluster = a_mirrored_database()
    cluster.cut_power(1)
    cluster.remove_node(1)
    cluster.until(lambda: cluster.pair() == (2, 3), limit=20)
    cluster.until_whole()
    assert cluster.serving_nodes() == ["node2"]


@pytest.mark.parametrize("is_shutdown", [False, True])
def test_a_drained_or_stopping_primary_hands_over_after_its_tasks_have_stopped(is_shutdown):
    cluster = a_mirrored_database()
    began = cluster.now
    if is_shutdown:
        cluster.join(1, trouble=HOST_SHUTDOWN)
    else:
        cluster.drain(1)
    assert cluster.mirror().order.phase is MirrorPhase.WHOLE
    assert cluster.waits() == (MIRROR_BUSY, "the mirror of data is switching over from host1 to host2")
    cluster.until(lambda: cluster.serving_nodes() == ["node2"])
    assert cluster.now - began < 2 * SECOND
    assert cluster.mirror().is_whole or cluster.mirror().is_planned
    assert not cluster.mirror().order.compares_all
    cluster.until_whole()
    assert cluster.pair() == (2, 1)
    assert "mirror.switched" in cluster.event_kinds()
    assert "mirror.broken" not in cluster.event_kinds()


def test_a_drained_secondary_keeps_its_copy_and_takes_no_switch():
    cluster = a_mirrored_database()
    order = cluster.mirror().order
    cluster.drain(2)
    cluster.drain(1)
    cluster.rounds(20, MINUTE)
    assert cluster.mirror().order == order
    cluster.drain(2, Availability.ACTIVE)
    cluster.until(lambda: cluster.serving_nodes() == ["node2"])


def test_a_drain_that_is_called_off_during_the_handover_keeps_the_primary():
    cluster = a_mirrored_database()
    cluster.drain(1)
    cluster.until(lambda: cluster.mirror().order.phase is MirrorPhase.HANDING_OVER)
    cluster.drain(1, Availability.ACTIVE)
    cluster.until_whole()
    assert cluster.serving_nodes() == [cluster.mirror().order.primary]


def test_services_that_share_a_volume_move_together_even_without_the_key():
    cluster = MirrorCluster()
    cluster.deploy(("web", mounting("data"), mirrored()), ("worker", mounting("data", "queue"), settings(2)))
    cluster.until_whole()
    assert cluster.mirror().volumes == ("data", "queue")
    cluster.lose(1)
    cluster.until(lambda: cluster.serving_nodes() == ["node2"] and cluster.serving_nodes("shop_worker") == ["node2"] * 2)


def test_new_constraints_take_the_mirror_along():
    cluster = a_mirrored_database()
    cluster.run(mounting("data", placement=on("node.hostname==host3")), mirrored())
    cluster.until(lambda: cluster.serving_nodes() == ["node3"])
    cluster.until_whole()
    assert cluster.pair() == (3, 1)


def test_a_new_leader_sets_the_timers_again():
    cluster = a_mirrored_database()
    cluster.lose(2)
    cluster.rounds(5)
    cluster.new_leader()
    cluster.rounds(11, MINUTE)
    assert cluster.pair() == (1, 3)


def test_a_fault_in_one_mirror_keeps_no_other_from_failing_over(monkeypatch):
    cluster = MirrorCluster(2)
    cluster.deploy(("web", mounting("data"), mirrored()), ("other", mounting("more"), mirrored()))
    cluster.until_whole()
    cluster.until_whole("more")
    members_of = stage.members_of
    monkeypatch.setattr(stage, "members_of", lambda view, mirror: 1 / 0 if "more" in mirror.names else members_of(view, mirror))
    primary, secondary = cluster.pair()
    cluster.lose(primary)
    cluster.until(lambda: cluster.serving_nodes() == [f"node{secondary}"])
    assert FAULT in cluster.event_kinds()
