"""Members stop in turn, as the replicas of one service and as the services of a group (design/volumes)."""

import pytest
from msgspec.structs import replace

from stackd.base.time import MINUTE
from stackd.engine.admit.inputs import (
    ForceUpdate,
    Rejected,
    ReleaseVolume,
    RestartVolumeUsers,
)
from stackd.engine.forecast import forecast
from stackd.engine.state.model.outcomes import OutcomeState
from stackd.engine.state.nodes.features import SPEC_FEATURES
from stackd.engine.state.routes.traffic import takes_traffic
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability
from stackd.manager.deploy.plan_failures import crash_outcomes, node_loss
from stackd.manager.views.nodes.members import drain_warnings, member_problems, member_warnings
from stackd.spec.stack import (
    Dependency,
    DependencyCondition,
    FailureAction,
    WhenUnhealthy,
)
from tests.support.builders.engine import CRASHING, FLAPPING, TEST_USER, ToyCluster, a_spec, settings
from tests.unit.engine.ordering.members_support import Database, with_volume

pytestmark = pytest.mark.slow


@pytest.fixture(params=["slots", "plain", "numbered", "chained"])
def db(request):
    return Database(request.param)


def test_release_and_restart_take_one_member_at_a_time(db):
    db.release("v2")
    db.settle()
    before = db.serving()
    db.submit(*(ForceUpdate(name=row.name, principal=TEST_USER) for row in db.services()))
    db.settle()
    assert (db.versions(), db.fewest) == (["v2"] * 3, 2)
    assert not set(before) & set(db.serving())


def test_release_waits_for_a_dead_host_beyond_its_deadline(db):
    db.crash(3)
    db.release("v2")
    db.rounds(12, 5 * MINUTE)
    db.new_leader()
    assert db.versions() == ["v1", "v1"]
    assert all(one.state is not OutcomeState.FAILED for one in db.view.outcomes.values())
    assert "waiting until shop_db" in db.health(db.services()[0].name).message
    assert "parallelism" in next(member_problems(db.view)).next
    db.recover(3)
    db.settle()
    assert (db.versions(), db.fewest) == (["v2"] * 3, 2)


def test_larger_parallelism_ends_the_wait(db):
    db.crash(3)
    db.release("v2")
    db.rounds(5)
    db.release("v2", parallelism=2)
    db.until(lambda: db.versions() == ["v2", "v2"])
    assert db.fewest == 1


@pytest.mark.parametrize("image", [CRASHING, FLAPPING])
@pytest.mark.parametrize("action", [FailureAction.PAUSE, FailureAction.ROLLBACK])
def test_bad_release_stops_at_the_first_member_and_its_fix_arrives(db, image, action):
    db.release(image, failure_action=action)
    db.rounds(25)
    assert len({(task.service_id, task.slot) for task in db.view.tasks.values() if db.view.status_of(task.id).has_failed}) == 1
    assert all(row.finished_at for row in db.view.revisions.values())
    db.release("v2")
    db.settle()
    assert (db.versions(), db.fewest) == (["v2"] * 3, 2)


def test_fix_reaches_a_broken_member_while_another_is_lost(db):
    db.crash(3)
    db.report(db.serving()[1], TaskState.RUNNING, failed_check="no")
    db.release("v2")
    db.rounds(30)
    assert db.versions() == ["v1", "v2"]


def test_drain_waits_for_the_previous_member(db):
    db.drain(2)
    db.rounds(3)
    assert "waiting until" in next(drain_warnings(db.view, "node3"))
    db.drain(3)
    db.rounds(5)
    assert "--force host3" in next(member_problems(db.view)).next
    db.drain(2, Availability.ACTIVE)
    db.until(lambda: {task.node_id for task in db.serving()} == {"node1", "node2"})
    assert db.fewest == 2
    db.set_drained(2, forces_drain=True)
    assert db.fewest == 1


@pytest.mark.parametrize("form", ["slots", "numbered"])
def test_drain_of_two_members_is_refused(form):
    db = Database(form, nodes=2)
    assert db.set_drained(1).code == "node.drain.members"
    assert db.fewest == 3
    assert "all have their data on host1" in next(member_warnings(db.view, db.view, [db.services()[0].name])).message


def test_tasks_that_share_a_copy_are_drained_together():
    db = Database("plain", replicas=4)
    db.drain(1)
    assert {task.node_id for task in db.serving()} == {"node2", "node3"}


def test_backups_take_turns_with_each_other_and_with_drains(db):
    assert db.hold(1, is_backup=True)
    assert not db.hold(2, is_backup=True)
    db.drain(2)
    assert db.fewest == 3
    db.hold(1, is_held=False)
    assert db.fewest == 2
    assert not db.hold(3, is_backup=True)
    db.round(11 * MINUTE)
    assert db.hold(3, is_backup=True)
    db.new_leader()
    assert not any(copy.holds for copy in db.view.volumes.values())


def test_lost_member_holds_up_a_move_but_no_backup(db):
    db.crash(3)
    db.release("v2")
    db.rounds(5)
    assert not db.hold(1)
    assert db.hold(1, is_backup=True)
    stop = RestartVolumeUsers(name=db.view.volumes_on("node1")[0].name, node="node1", reason="restore", principal=TEST_USER)
    assert db.submit(replace(stop, is_backup=True)).code == "volume.member_missing"
    assert not isinstance(db.submit(stop), Rejected)


def test_members_scale_down_from_the_highest_slot():
    db = Database("slots")
    db.drain(1)
    db.release("v1", replicas=2)
    assert [task.slot for task in db.live("shop_db")] == [1, 2]


def test_old_file_is_warned_instead_and_its_forecast_omits_the_dead_host():
    db = Database("old")
    db.crash(3)
    deployment = db.deployment(*db.definitions("v2"))
    result = forecast(db.store.fork(), [deployment], db.now)
    assert list(result.lowest.values()) == [1]
    assert max(result.settled_after.values()) < MINUTE
    assert "may lose its quorum" in next(member_warnings(db.view, result.view, ["shop_db"])).message
    assert "may lose its quorum" in next(drain_warnings(db.view, "node2"))
    db.drain(2)
    assert db.fewest == 1


def test_numbered_services_without_a_group_restart_together_after_a_suggestion():
    db = Database("ungrouped")
    before = db.store.freeze().view
    db.release("v2")
    (warning,) = member_warnings(before, db.view, [row.name for row in db.services()])
    assert "`x-stackd: {update: {group: db}}`" in warning.hint
    db.settle()
    assert db.fewest == 0


def test_group_is_spread_even_onto_a_busy_node():
    db = ToyCluster(1)
    db.deploy(("web", a_spec(), settings(4)), stack="other")
    db.join(2)
    together = settings(update_group="db", stays_together=True)
    db.deploy(*((name, with_volume("v1", name), together) for name in "ab"))
    assert {db.live(f"shop_{name}")[0].node_id for name in "ab"} == {"node1", "node2"}


def test_unhealthy_tasks_lose_their_traffic_unless_all_are_unhealthy():
    cluster = ToyCluster()
    cluster.describe_node(1, features=tuple(SPEC_FEATURES.values()))
    cluster.run(a_spec(unhealthy=WhenUnhealthy.KEEP), settings(2))
    cluster.settle()
    for index, check, expected in ((0, "no", [False, True]), (1, "no", [True, True]), (0, "", [True, False])):
        cluster.report(cluster.live()[index], TaskState.RUNNING, failed_check=check)
        assert [takes_traffic(cluster.view, task) for task in cluster.tasks()] == expected


def test_hint_releases_one_of_two_lost_copies():
    db = Database("plain")
    db.crash(2)
    db.crash(3)
    assert "`stackd volume abandon data --node host3`" in db.view.status_of(db.live("shop_db")[2].id).error
    db.submit(ReleaseVolume(name="data", node="node3", principal=TEST_USER))
    assert [len(db.view.volumes.get(f"data@node{one}").holders) for one in (2, 3)] == [1, 0]


def test_forecast_of_a_drain_names_a_service_whose_other_member_is_still_starting():
    db = Database("slots")
    db.report(db.serving()[0], TaskState.FAILED)
    assert [(one.service, one.running) for one in node_loss(db.store, "node2", drain=True).services] == [("shop_db", 2)]


def test_forecast_of_a_crash_does_not_recommend_start_first():
    db = Database("slots")
    deployment = db.deployment(*db.definitions("v2"))
    after = forecast(db.store.fork(), [deployment], db.now).view
    assert "start-first" not in crash_outcomes(db.store, [deployment], after, lambda: False)["shop_db"]


def test_queued_update_does_not_hide_a_lost_member():
    db = Database("slots")
    ((_, spec, wanted),) = db.definitions("v2")
    needs = (Dependency(service="other", condition=DependencyCondition.HEALTHY),)
    db.crash(3)
    db.deploy(("db", spec, replace(wanted, depends_on=needs)), ("other", a_spec(), settings()))
    assert "stackd volume abandon data-3" in db.health("shop_db").message
