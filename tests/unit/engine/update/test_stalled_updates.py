"""Tests of stalled updates: the progress deadline, the stop-first fallback and the preemption of prepared tasks."""

from __future__ import annotations

from typing import Any

import pytest

from stackd.base.ids import NodeId
from stackd.base.time import MINUTE, SECOND, Duration
from stackd.engine.admit.inputs import RegisterNode, UpdateNode
from stackd.engine.state.status import Rollout
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability, RolloutState
from stackd.spec.stack import (
    ContainerSpec,
    FailureAction,
    Mount,
    MountType,
    Placement,
    Port,
    PublishMode,
    Resources,
    RestartPolicy,
    TaskSpec,
    UpdateConfig,
    UpdateOrder,
)
from tests.support.builders.engine import CRASHING, TEST_USER, ToyCluster, a_description, a_node, a_spec, on, once, settings

pytestmark = pytest.mark.slow

DEADLINE = Duration(30 * SECOND)
NEARLY_ALL = Resources(nano_cpus=7 * 10**9)
PORT = Port(target=80, published=8080, mode=PublishMode.HOST)


def config(**fields: Any) -> UpdateConfig:
    return UpdateConfig(**{"monitor_ns": 0, "progress_deadline_ns": DEADLINE, **fields})


START_FIRST = config(order=UpdateOrder.START_FIRST)


def rollout(cluster: ToyCluster) -> Rollout:
    found = cluster.view.rollouts.get(cluster.service().id)
    assert found is not None
    return found


def a_stuck_update(update: UpdateConfig, rollback: UpdateConfig | None = None) -> ToyCluster:
    """Return a cluster in which `shop_web` is being updated to a spec that no node satisfies."""
    cluster = ToyCluster()
    wanted = settings(2, update=update, rollback=rollback or config())
    cluster.run(a_spec("v1"), wanted)
    cluster.settle()
    cluster.run(a_spec("v2", placement=on("node.hostname == nowhere")), wanted)
    return cluster


def test_stalled_update_pauses_at_the_progress_deadline_with_the_reason() -> None:
    cluster = a_stuck_update(config())
    cluster.rounds(29, after_ns=SECOND)
    assert rollout(cluster).state is RolloutState.UPDATING
    cluster.rounds(2, after_ns=SECOND)
    assert rollout(cluster).state is RolloutState.PAUSED
    assert rollout(cluster).message == (
        "update paused: no task was replaced for 30 s: a node for shop_web.1: "
        "no suitable node (scheduling constraints not satisfied on 1 node): node.hostname == nowhere"
    )
    assert cluster.images() == ["v1", "v1"]
    assert "rollout.stalled" in cluster.event_kinds()


@pytest.mark.parametrize("action", [FailureAction.PAUSE, FailureAction.ROLLBACK])
@pytest.mark.parametrize("away_seconds", [29, 45, 59])
def test_an_update_goes_on_when_the_node_with_its_data_returns(action: FailureAction, away_seconds: int) -> None:
    cluster = ToyCluster()
    wanted = settings(1, update=config(failure_action=action))
    mounts = (Mount(type=MountType.VOLUME, source="data", target="/data"),)
    cluster.run(TaskSpec(container=ContainerSpec(image="v1", mounts=mounts)), wanted)
    cluster.settle()
    cluster.crash(1)
    cluster.run(TaskSpec(container=ContainerSpec(image="v2", mounts=mounts)), wanted)
    cluster.rounds(away_seconds, after_ns=SECOND)
    cluster.join(1)
    cluster.rounds(20, after_ns=SECOND)
    assert rollout(cluster).state is RolloutState.COMPLETED
    assert cluster.images() == ["v2"]


@pytest.mark.parametrize(("replicas", "state"), [(1, RolloutState.COMPLETED), (2, RolloutState.PAUSED)])
def test_a_failed_update_completes_only_if_all_replicas_run_it_for_a_minute(replicas: int, state: RolloutState) -> None:
    cluster = ToyCluster()
    wanted = settings(replicas, update=config(monitor_ns=5 * SECOND))
    cluster.run(a_spec("v1"), wanted)
    cluster.settle()
    cluster.run(a_spec("v2"), wanted)
    cluster.until(lambda: "v2" in cluster.images())
    (new,) = (task for task in cluster.running() if task.spec == cluster.service().spec)
    cluster.report(new, TaskState.FAILED, exit_code=1)
    cluster.rounds(55, after_ns=SECOND)
    assert rollout(cluster).state is RolloutState.PAUSED
    cluster.rounds(20, after_ns=SECOND)
    assert rollout(cluster).state is state


def test_stalled_update_names_the_task_that_did_not_start() -> None:
    cluster = ToyCluster()
    wanted = settings(2, update=config())
    cluster.run(a_spec("v1"), wanted)
    cluster.settle()
    cluster.alive.clear()
    cluster.run(a_spec("v2"), wanted)
    cluster.rounds(32, after_ns=SECOND)
    assert rollout(cluster).state is RolloutState.PAUSED
    assert rollout(cluster).cause.startswith("no task was replaced for 30 s: shop_web.1: ")


def test_pausing_an_update_removes_the_replacement_tasks_created_in_advance() -> None:
    cluster = ToyCluster()
    wanted = settings(4, update=config())
    cluster.run(a_spec("v1"), wanted)
    cluster.settle()
    cluster.run(a_spec(CRASHING), wanted)
    cluster.until(lambda: rollout(cluster).state is RolloutState.PAUSED)
    cluster.round()
    assert [task.slot for task in cluster.live() if task.spec != cluster.service().spec] == [2, 3, 4]
    assert not [task.slot for task in cluster.live() if task.spec == cluster.service().spec and task.slot > 1]


def test_replica_total_of_an_update_includes_a_replica_already_starting_the_new_spec() -> None:
    cluster = ToyCluster()
    wanted = settings(3, update=config())
    cluster.run(a_spec("v1"), wanted)
    cluster.settle()
    cluster.run(a_spec("v2"), wanted)
    begun = cluster.tasks()[1]
    cluster.until(lambda: cluster.tasks()[1].desired is TaskState.RUNNING)
    cluster.report(begun, TaskState.STARTING)
    for image in ("v3", "v2"):
        cluster.run(a_spec(image), wanted)
    assert rollout(cluster).total == 3
    cluster.settle()


def test_stalled_update_rolls_back_with_failure_action_rollback() -> None:
    cluster = a_stuck_update(config(failure_action=FailureAction.ROLLBACK))
    cluster.rounds(40, after_ns=SECOND)
    assert rollout(cluster).state is RolloutState.ROLLBACK_COMPLETED
    assert cluster.health().converged
    assert cluster.images() == ["v1", "v1"]


def test_stalled_update_only_emits_events_with_failure_action_continue() -> None:
    cluster = a_stuck_update(config(failure_action=FailureAction.CONTINUE))
    cluster.rounds(100, after_ns=SECOND)
    assert rollout(cluster).state is RolloutState.UPDATING
    assert cluster.event_kinds().count("rollout.stalled") == 3


def test_monitor_period_does_not_count_against_the_progress_deadline() -> None:
    cluster = ToyCluster()
    watched = config(progress_deadline_ns=Duration(10 * SECOND), monitor_ns=Duration(60 * SECOND))
    for image in ("v1", "v2"):
        cluster.run(a_spec(image), settings(1, update=watched))
        cluster.settle(limit=900)
    assert [kind for kind in cluster.event_kinds() if kind.startswith("rollout.")] == ["rollout.updating", "rollout.completed"]


def test_update_without_a_progress_deadline_never_stalls() -> None:
    cluster = a_stuck_update(config(progress_deadline_ns=Duration(0)))
    cluster.rounds(20, after_ns=10 * MINUTE)
    assert rollout(cluster).state is RolloutState.UPDATING


def test_stalled_rollback_pauses() -> None:
    cluster = a_stuck_update(config(failure_action=FailureAction.ROLLBACK))
    cluster.rounds(28, after_ns=SECOND)
    cluster.crash(1)
    cluster.rounds(70, after_ns=SECOND)  # the deadlines of the update, from the crash on, and of the rollback
    assert rollout(cluster).state is RolloutState.ROLLBACK_PAUSED


def test_each_updated_slot_resets_the_progress_deadline() -> None:
    cluster = ToyCluster()
    slow = config(delay_ns=Duration(20 * SECOND))
    cluster.run(a_spec("v1"), settings(4, update=slow))
    cluster.settle()
    cluster.run(a_spec("v2"), settings(4, update=slow))
    cluster.until(lambda: rollout(cluster).state is RolloutState.COMPLETED, limit=1000)
    assert cluster.now - rollout(cluster).started_at > 2 * DEADLINE


def test_update_delay_may_exceed_the_progress_deadline() -> None:
    cluster = ToyCluster()
    slow = config(delay_ns=Duration(MINUTE))
    cluster.run(a_spec("v1"), settings(2, update=slow))
    cluster.settle()
    cluster.run(a_spec("v2"), settings(2, update=slow))
    cluster.until(lambda: rollout(cluster).state is RolloutState.COMPLETED, limit=1000)


def test_leader_change_restarts_the_progress_deadline() -> None:
    cluster = a_stuck_update(config())
    cluster.now += 10 * MINUTE  # time without a leader
    cluster.new_leader()
    assert rollout(cluster).state is RolloutState.UPDATING
    cluster.rounds(32, after_ns=SECOND)
    assert rollout(cluster).state is RolloutState.PAUSED


@pytest.mark.parametrize("leave", [ToyCluster.crash, ToyCluster.drain, ToyCluster.remove_node])
def test_node_that_leaves_restarts_the_progress_deadline_only_once_without_progress(leave) -> None:
    cluster = ToyCluster(nodes=3)
    cluster.run(a_spec("v1"), settings(3, update=config()))
    cluster.settle()
    cluster.alive.clear()
    cluster.run(a_spec("v2"), settings(3, update=config()))
    for number in (1, 2):
        cluster.rounds(20, after_ns=SECOND)
        leave(cluster, number)
    cluster.rounds(19 if leave is ToyCluster.drain else 9, after_ns=SECOND)  # a drained task uses its stop_grace_period
    assert rollout(cluster).state is RolloutState.UPDATING
    cluster.rounds(2, after_ns=SECOND)
    assert rollout(cluster).state is RolloutState.PAUSED


def test_loss_of_a_node_without_tasks_of_the_service_leaves_its_progress_deadline() -> None:
    cluster = a_stuck_update(config())
    cluster.join(2)
    cluster.rounds(20, after_ns=SECOND)
    cluster.crash(2)
    cluster.rounds(11, after_ns=SECOND)
    assert rollout(cluster).state is RolloutState.PAUSED


# Start-first updates without capacity for both tasks.


def a_full_cluster(spec: TaskSpec, nodes: int = 2, replicas: int = 2) -> ToyCluster:
    cluster = ToyCluster(nodes=nodes, cpus=2)
    cluster.run(spec, settings(replicas, update=START_FIRST))
    cluster.settle()
    return cluster


@pytest.mark.parametrize(
    "fields",
    [
        {"ports": (PORT,)},
        {"reservations": Resources(nano_cpus=2 * 10**9)},
        {"placement": Placement(max_per_node=1)},
    ],
    ids=["host port", "resources", "max replicas per node"],
)
def test_start_first_update_without_capacity_falls_back_to_stop_first(
    fields: dict[str, Any],
) -> None:
    cluster = a_full_cluster(a_spec("v1", **fields))
    cluster.run(a_spec("v2", **fields), settings(2, update=START_FIRST))
    lowest = 2
    while not cluster.health().converged:
        cluster.round()
        lowest = min(lowest, len(cluster.running()))
    assert (cluster.images(), lowest) == (["v2", "v2"], 1)
    messages = [event.message for event in cluster.view.events_after(0) if event.kind == "rollout.gave_way"]
    assert len(messages) == 2
    assert messages[0].startswith("falling back to stop-first: no suitable node (")
    assert all(task.order is None for task in cluster.live())


def test_start_first_update_does_not_fall_back_if_another_node_has_capacity() -> None:
    cluster = a_full_cluster(a_spec("v1", ports=(PORT,)), nodes=3)
    cluster.run(a_spec("v2", ports=(PORT,)), settings(2, update=START_FIRST))
    lowest = 2
    while not cluster.health().converged:
        cluster.round()
        lowest = min(lowest, len(cluster.running()))
    assert (cluster.images(), lowest) == (["v2", "v2"], 2)
    assert "rollout.gave_way" not in cluster.event_kinds()


def listening(image: str, **fields: Any) -> TaskSpec:
    return a_spec(image, ports=(PORT,), **fields)


def test_replacement_created_in_advance_does_not_take_the_port_of_a_task_starting_now() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(listening("v1"), settings(1, update=START_FIRST))
    cluster.settle()
    cluster.run(listening("v2"), settings(2, update=START_FIRST))
    cluster.round()
    cluster.run(listening("v3"), settings(2, update=START_FIRST))
    assert [task.slot for task in cluster.live() if task.desired is TaskState.READY and task.node_id] == []
    cluster.rounds(9, after_ns=SECOND)
    assert cluster.images() == ["v3", "v3"]


def a_deadlocked_update() -> ToyCluster:
    """Return a cluster with a deadlocked update.

    Slot 3 has no running task and is due for its update, but the prepared task of slot 2 holds the last free port. No node has
    anything left to report.
    """
    wanted = settings(3, update=config(order=UpdateOrder.START_FIRST, delay_ns=2 * SECOND))
    cluster = ToyCluster(nodes=0)
    cluster.join(1, labels={"disk": "ssd"})
    cluster.join(2, labels={"disk": "ssd"})
    cluster.join(5, labels={"disk": "ssd"})
    cluster.run(listening("v1", placement=on("node.labels.disk == ssd"), restart=once()), wanted)
    cluster.rounds(4)
    cluster.remove_node(1)
    cluster.remove_node(5)
    cluster.join(3)
    cluster.join(4)
    cluster.run(listening("v2"), wanted)
    cluster.until(lambda: any(task.slot == 3 for task in cluster.live() if task.spec == cluster.service().spec))
    return cluster


def test_replica_that_is_down_takes_the_resources_of_replacements_created_in_advance() -> None:
    cluster = a_deadlocked_update()
    cluster.rounds(40, after_ns=SECOND)
    assert cluster.health().converged
    assert cluster.images() == ["v2", "v2", "v2"]


def test_replacement_created_in_advance_is_preempted_only_after_a_delay() -> None:
    cluster = a_deadlocked_update()
    (prepared,) = [task for task in cluster.live() if task.slot == 2 and task.desired is TaskState.READY]
    cluster.rounds(9, after_ns=SECOND)
    assert prepared.id in [task.id for task in cluster.live()]
    cluster.rounds(2, after_ns=SECOND)
    assert prepared.id not in [task.id for task in cluster.live()]
    assert all(task.node_id for task in cluster.live() if task.slot == 3)


def test_update_creates_no_tasks_in_advance_while_a_replica_that_is_down_waits_for_a_node() -> None:
    cluster = a_deadlocked_update()
    cluster.rounds(9, after_ns=SECOND)
    while not all(task.node_id for task in cluster.live() if task.slot == 3):
        cluster.round(SECOND)
    assert [task.slot for task in cluster.live() if task.desired is TaskState.READY] == []


def test_bad_image_causes_no_downtime_after_a_start_first_update_falls_back_to_stop_first() -> None:
    cluster = a_full_cluster(a_spec("v1", ports=(PORT,)))
    cluster.broken.add("v2")
    cluster.run(a_spec("v2", ports=(PORT,)), settings(2, update=START_FIRST))
    cluster.rounds(10)
    assert rollout(cluster).state is RolloutState.PAUSED
    assert cluster.images() == ["v1", "v1"]


def test_update_that_fits_on_no_node_pauses_at_the_progress_deadline() -> None:
    cluster = a_full_cluster(a_spec("v1"))
    cluster.run(a_spec("v2", reservations=Resources(nano_cpus=9 * 10**9)), settings(2, update=START_FIRST))
    cluster.rounds(40, after_ns=SECOND)
    assert rollout(cluster).state is RolloutState.PAUSED
    assert cluster.images() == ["v1", "v1"]


@pytest.mark.parametrize("order", UpdateOrder)
@pytest.mark.parametrize("leave", [ToyCluster.crash, ToyCluster.drain])
def test_update_ends_without_another_event_if_its_last_replica_loses_its_node_and_finds_no_other(order, leave) -> None:
    cluster = ToyCluster(nodes=2)
    wanted = settings(2, update=config(order=order, delay_ns=Duration(20 * SECOND)))
    cluster.run(a_spec("v1", reservations=NEARLY_ALL), wanted)
    cluster.settle()
    cluster.run(a_spec("v2", reservations=NEARLY_ALL), wanted)
    cluster.until(lambda: cluster.images() == ["v2", "v1"])
    leave(cluster, int(cluster.running()[1].node_id.removeprefix("node")))
    assert rollout(cluster).state is RolloutState.COMPLETED
    cluster.join(3)
    cluster.settle()
    assert [(task.spec, cluster.state(task)) for task in cluster.live()] == [(cluster.service().spec, TaskState.RUNNING)] * 2


# Tasks that count as part of a rollout.


def test_slot_refilled_during_an_update_is_part_of_the_rollout() -> None:
    cluster = ToyCluster(nodes=2)
    update = config(monitor_ns=10 * SECOND)
    cluster.run(a_spec("v1"), settings(2, update=update))
    cluster.settle()
    cluster.run(a_spec("v2"), settings(2, update=update))
    cluster.crash(1)
    cluster.crash(2)
    assert {task.rollout for task in cluster.live()} == {1}
    cluster.recover(1)
    cluster.until(lambda: bool(cluster.running()) and cluster.running()[0].rollout == 1)
    cluster.report(cluster.live()[0], TaskState.FAILED, error="bad")
    assert rollout(cluster).state is RolloutState.PAUSED


def test_replacement_of_a_drained_new_task_is_part_of_the_rollout() -> None:
    cluster = ToyCluster(nodes=2)
    update = config(parallelism=1, delay_ns=Duration(5 * SECOND))
    cluster.run(a_spec("v1"), settings(2, update=update))
    cluster.settle()
    cluster.run(a_spec("v2"), settings(2, update=update))
    cluster.until(lambda: any(task.replaces and task.desired is TaskState.RUNNING for task in cluster.live()))
    (new,) = [task for task in cluster.live() if task.replaces and task.desired is TaskState.RUNNING]
    cluster.drain(int(new.node_id[-1]))
    cluster.until(lambda: rollout(cluster).done == 1)
    assert cluster.view.tasks.get(new.id) not in cluster.live()
    cluster.until(lambda: rollout(cluster).state is RolloutState.COMPLETED)
    assert (rollout(cluster).done, rollout(cluster).failed) == (2, ())


def test_rollout_counts_a_failing_slot_once_despite_retries() -> None:
    cluster = ToyCluster()
    update = config(order=UpdateOrder.START_FIRST, max_failure_ratio=1.0)
    cluster.run(a_spec("v1"), settings(2, update=update))
    cluster.settle()
    cluster.broken.add("v2")
    cluster.run(a_spec("v2", restart=RestartPolicy(delay_ns=0)), settings(2, update=update))
    cluster.rounds(6)
    assert (len(rollout(cluster).failed), rollout(cluster).state) == (2, RolloutState.UPDATING)
    assert len([task for task in cluster.tasks() if task.rollout == 1]) > 4
    cluster.broken.clear()
    cluster.settle()
    assert (rollout(cluster).state, rollout(cluster).done, rollout(cluster).total) == (RolloutState.COMPLETED, 2, 2)


def test_update_falls_back_to_stop_first_in_the_transaction_that_schedules_another_task() -> None:
    """The other task replaces no running task, so it frees no capacity. `ToyCluster` checks each log entry."""
    cluster = ToyCluster(nodes=2)
    cluster.run(a_spec("v1", reservations=NEARLY_ALL), settings(2, update=START_FIRST))
    cluster.settle()
    first, second = cluster.running()
    for number in (1, 2):
        cluster.drain(number, Availability.PAUSE)
    cluster.run(a_spec("v2", reservations=NEARLY_ALL), settings(2, update=START_FIRST))
    cluster.remove_node(int(first.node_id.removeprefix("node")))
    cluster.alive.add(NodeId("node3"))
    cluster.submit(
        RegisterNode(id=NodeId("node3"), description=a_description(3), node=a_node(3)),
        UpdateNode(id=second.node_id, availability=Availability.ACTIVE, principal=TEST_USER),
    )
    assert "rollout.gave_way" in cluster.event_kinds()
    cluster.settle()
    assert cluster.images() == ["v2", "v2"]
