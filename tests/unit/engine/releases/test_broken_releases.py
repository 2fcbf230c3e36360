"""Releases, rollbacks, scaling and drains that begin while a service is broken."""

import pytest
from msgspec.structs import replace

from stackd.base.time import SECOND
from stackd.engine.admit.inputs import PauseService, RollbackService, ScaleService
from stackd.engine.slots.readiness import consecutive_failures
from stackd.engine.slots.slots import Slot
from stackd.engine.state.dirty import slot_key
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability, RolloutState
from stackd.spec.stack import (
    FailureAction,
    Healthcheck,
    Mount,
    MountType,
    Placement,
    Resources,
    RestartPolicy,
    ServiceMode,
    UpdateConfig,
)
from tests.support.builders.engine import ToyCluster, a_spec, on, settings
from tests.unit.engine.releases.broken_releases_support import ONE_PER_NODE, START_FIRST, STOP_FIRST, Shop

pytestmark = pytest.mark.slow


def with_container(**fields):
    return replace(a_spec(), container=replace(a_spec().container, **fields))


@pytest.mark.parametrize("fault", ["sick", "hung", "crash"])
@pytest.mark.parametrize(("order", "parallelism", "left"), [(STOP_FIRST, 1, 2), (STOP_FIRST, 2, 1), (START_FIRST, 1, 3)])
def test_failed_releases_and_their_fix_cost_only_the_first_batch(fault, order, parallelism, left):
    shop = Shop(order=order, parallelism=parallelism)
    for number in range(4):
        shop.release(f"{fault}{number}", rounds=8 + number)
    shop.release("v2", rounds=25)
    assert (shop.lowest, shop.serving()) == (left, ["v2"] * 3)


@pytest.mark.parametrize("attempts", [0, 1])
def test_resuming_a_failed_release_retries_the_broken_replica(attempts):
    shop = Shop(spec=a_spec(restart=RestartPolicy(delay_ns=0, max_attempts=attempts)))
    shop.release("sick")
    shop.command(PauseService, resume=True)
    assert (shop.lowest, shop.progress()) == (2, RolloutState.PAUSED)


def test_release_completes_without_a_replica_that_has_no_node():
    shop = Shop(spec=a_spec(placement=ONE_PER_NODE))
    shop.drain(1)
    shop.release("v2")
    assert (shop.serving(), shop.progress()) == (["v2"] * 2, RolloutState.COMPLETED)
    shop.maintain(1)
    assert shop.serving() == ["v2"] * 3


def test_replica_that_had_no_node_returns_with_the_working_version_after_a_failed_release():
    shop = Shop(spec=a_spec(placement=ONE_PER_NODE))
    shop.drain(1)
    shop.release("sick")
    shop.maintain(1)
    assert shop.serving() == ["v1"] * 2


def test_release_that_finds_no_node_for_its_only_replica_fails():
    shop = Shop(1, progress_deadline_ns=30 * SECOND)
    shop.release("sick")
    shop.release("v2", placement=on("node.labels.typo==1"), rounds=100)
    assert shop.progress() is RolloutState.PAUSED


@pytest.mark.parametrize("fault", ["sick", "hung"])
@pytest.mark.parametrize("mode", [ServiceMode.REPLICATED, ServiceMode.GLOBAL])
@pytest.mark.parametrize(("order", "left"), [(STOP_FIRST, 2), (START_FIRST, 3)])
def test_drains_do_not_spread_a_broken_release(fault, mode, order, left):
    shop = Shop(order=order, extra={"mode": mode})
    shop.release(fault)
    shop.maintain(1, 2, 3)
    assert len(shop.serving()) >= left


def test_crashed_and_added_replicas_of_a_paused_release_get_the_working_version():
    shop = Shop()
    shop.release("sick1")
    shop.release("sick2")
    shop.report(shop.running()[0], TaskState.FAILED)
    shop.command(ScaleService, replicas=5)
    assert shop.serving() == ["v1"] * 4


@pytest.mark.parametrize("fault", ["sick", "hung", "crash"])
@pytest.mark.parametrize(("order", "left"), [(STOP_FIRST, 2), (START_FIRST, 3)])
def test_replicas_that_crash_as_a_bad_release_begins_are_not_lost_to_it(fault, order, left):
    shop = Shop(order=order, progress_deadline_ns=2 * SECOND)
    shop.release(fault, rounds=0)
    for task in shop.running()[:2]:
        shop.report(task, TaskState.FAILED)
    shop.wait()
    assert len(shop.serving()) >= left


def test_replica_that_crashes_while_a_release_hangs_on_another_keeps_its_version():
    shop = Shop()
    shop.release("hung")
    shop.report(shop.running()[0], TaskState.FAILED)
    shop.wait()
    assert shop.serving() == ["v1"] * 2


def test_replica_on_which_a_failed_release_has_served_restarts_with_it():
    shop = Shop(order=START_FIRST)
    shop.release("v2", rounds=0)
    shop.until(lambda: shop.serving().count("v2") == 2)
    first, second = (task for task in shop.running() if task.spec == shop.service().spec)
    shop.report(second, TaskState.FAILED)
    shop.report(first, TaskState.FAILED)
    shop.wait()
    assert shop.serving() == ["v1", "v1", "v2"]


def test_only_a_rollback_starts_the_old_version_on_data_that_the_new_one_has_opened():
    shop = Shop(1, nodes=1, spec=with_container(mounts=(Mount(type=MountType.VOLUME, source="data", target="/data"),)))
    shop.release("crash")
    shop.command(ScaleService, replicas=0)
    shop.command(ScaleService, replicas=1)
    assert shop.serving() == []
    shop.command(RollbackService)
    assert shop.serving() == ["v1"]


@pytest.mark.parametrize(
    ("mounts", "serving"),
    [((Mount(type=MountType.VOLUME, source="data", target="/data"),), []), ((), ["v1"])],
    ids=["with data", "without data"],
)
def test_a_release_without_a_node_after_a_crashed_one_restores_the_old_version_only_without_data(mounts, serving):
    shop = Shop(1, nodes=1, spec=with_container(mounts=mounts), progress_deadline_ns=2 * SECOND)
    shop.release("crash", rounds=8)
    shop.release("v3", placement=on("node.labels.typo==true"))
    assert shop.progress() is RolloutState.PAUSED
    assert shop.serving() == serving


def test_scaling_down_removes_broken_replicas_first():
    shop = Shop(4, parallelism=2)
    shop.release("sick")
    shop.command(ScaleService, replicas=2)
    assert shop.serving() == ["v1"] * 2


def test_scaling_down_keeps_zones_even():
    cluster = ToyCluster(0)
    for number, zone in enumerate("abb", 1):
        cluster.join(number, labels={"zone": zone})
    for replicas in (10, 6):
        cluster.run(a_spec(placement=Placement(spread=("node.labels.zone",))), settings(replicas))
        cluster.settle()
    assert sum(task.node_id == "node1" for task in cluster.running()) == 3


@pytest.mark.parametrize(
    ("fault", "action"), [("sick", FailureAction.PAUSE), ("hung", FailureAction.PAUSE), ("crash", FailureAction.CONTINUE)]
)
def test_rollback_skips_versions_that_never_worked_and_keeps_their_scaling(fault, action):
    shop = Shop(2, failure_action=action)
    shop.release(f"{fault}1")
    shop.release(f"{fault}2")
    shop.command(ScaleService, replicas=3)
    shop.command(RollbackService)
    assert shop.serving() == ["v1"] * 3


def test_automatic_rollback_skips_a_superseded_release():
    shop = Shop(failure_action=FailureAction.ROLLBACK)
    shop.release("hung")
    shop.release("sick")
    assert shop.serving() == ["v1"] * 3


def test_no_rollback_returns_to_a_failed_release():
    shop = Shop()
    shop.release("sick")
    shop.release("v1")
    shop.command(RollbackService)
    assert shop.serving() == ["v1"] * 3
    shop.release("sick")
    shop.command(RollbackService)
    assert shop.service().previous is None


def test_progress_deadline_begins_after_the_start_period():
    check = Healthcheck(test=("CMD", "true"), start_period_ns=8 * SECOND)
    shop = Shop(1, spec=with_container(healthcheck=check), progress_deadline_ns=2 * SECOND)
    shop.release("hung")
    assert shop.progress() is RolloutState.UPDATING
    shop.wait()
    assert shop.progress() is RolloutState.PAUSED


@pytest.mark.parametrize("mode", [ServiceMode.REPLICATED, ServiceMode.GLOBAL])
def test_drains_neither_use_nor_need_nor_restore_restart_attempts(mode):
    shop = Shop(1, nodes=1, spec=a_spec(restart=RestartPolicy(delay_ns=0, max_attempts=1)), extra={"mode": mode})
    for _ in range(2):
        shop.maintain(1, 1)
        (task,) = shop.running()
        shop.report(task, TaskState.FAILED)
        shop.wait(5)
    assert shop.live() == []


@pytest.mark.parametrize(
    ("options", "lowest"),
    [
        ({}, 1),
        ({"spec": with_container(mounts=(Mount(type=MountType.BIND, source="/a", target="/a", read_only=True),))}, 1),
        ({"spec": with_container(mounts=(Mount(type=MountType.BIND, source="/a", target="/a"),))}, 0),
        ({"extra": {"drain_stop_first": True}}, 0),
        ({"nodes": 1}, 0),
    ],
)
def test_drain_follows_the_update_order_where_that_is_safe_and_possible(options, lowest):
    shop = Shop(1, order=START_FIRST, **options)
    shop.maintain(1)
    assert (shop.lowest, shop.serving()) == (lowest, ["v1"])


def test_paused_global_release_puts_no_earlier_version_on_a_node_that_it_excludes():
    narrow = a_spec(placement=Placement(constraints=("node.hostname != host1",)))
    shop = Shop(spec=narrow, extra={"mode": ServiceMode.GLOBAL}, order=START_FIRST)
    shop.spec = a_spec()
    shop.release("sick")
    assert shop.view.rollouts[shop.service().id].state is RolloutState.PAUSED
    assert shop.images() == ["v1", "v1"]
    shop.release("v2")
    assert shop.images() == ["v2"] * 3


def test_stalled_update_names_the_starting_task_and_not_a_prepared_one():
    shop = Shop(progress_deadline_ns=5 * SECOND)
    shop.report(max(shop.running(), key=lambda task: task.slot), TaskState.FAILED, error="exit 1")
    shop.release("hung")
    assert "shop_web.3" in shop.view.rollouts[shop.service().id].message


@pytest.mark.parametrize("mode", [ServiceMode.REPLICATED, ServiceMode.GLOBAL])
def test_release_without_room_prepares_few_tasks_however_many_replicas_are_still_new(mode):
    cluster, wanted = ToyCluster(nodes=8), settings(8, mode=mode, update=UpdateConfig())
    cluster.run(a_spec("v1"), wanted)
    cluster.until(lambda: len(cluster.running()) == 8)
    cluster.run(a_spec("v2", reservations=Resources(nano_cpus=99 * 10**9)), wanted)
    assert len(cluster.live()) == 8 + 2


def test_second_start_first_release_runs_no_third_task_beside_a_replica_that_is_starting():
    shop = Shop(1, order=START_FIRST)
    shop.alive.clear()
    shop.crash(int(shop.running()[0].node_id[-1]))
    shop.rounds(6, SECOND)
    for image in ("v2", "v3"):
        shop.report(shop.live()[-1], TaskState.STARTING)
        shop.release(image, rounds=0)
    shop.report(shop.live()[-1], TaskState.STARTING)
    assert [shop._image(task) for task in shop.live()] == ["v1", "v3"]


def test_paused_change_of_placement_gives_a_replica_the_working_version_only_once():
    shop = Shop(2, nodes=1, parallelism=2)
    working = shop.service().spec
    shop.drain(1, Availability.PAUSE)
    shop.join(2)
    shop.release("v1", rounds=0, placement=on("node.hostname != host1"))
    shop.until(lambda: [(task.spec != working, task.desired) for task in shop.live()] == [(True, TaskState.RUNNING)] * 2)
    for task in shop.live():
        shop.report(task, TaskState.FAILED, error="exit 1")
    shop.command(ScaleService, replicas=3)
    assert shop.progress() is RolloutState.PAUSED
    assert [task.spec == working for task in shop.running()] == [False, True, True]


def test_move_ends_in_the_step_in_which_its_old_task_fails():
    shop = Shop(1, order=START_FIRST)
    (old,) = shop.running()
    shop.drain(int(old.node_id[-1]))
    shop.until(lambda: len(shop.running()) == 2)
    shop.report(old, TaskState.FAILED, error="exit 1")
    assert [(task.replaces, task.order) for task in shop.live()] == [("", None)]


def test_record_that_is_about_to_be_deleted_hides_no_failure_before_it():
    shop = Shop(1)
    for _ in range(2):
        shop.report(shop.live()[0], TaskState.FAILED, error="exit 1")
    first, second, live = shop.tasks()
    slot = Slot(slot_key(live), [first, replace(second, spec="another", desired=TaskState.REMOVE), live])
    assert consecutive_failures(shop.view, slot, live) == [first]
