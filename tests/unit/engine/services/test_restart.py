"""Tests of restart policies, restart delays, attempt limits and eviction."""

from __future__ import annotations

import msgspec
import pytest

from stackd.base.time import MINUTE, SECOND, Duration, Instant
from stackd.engine.admit.inputs import ReportNode, ReportTasks, RollbackService, SetSpec, StageContent
from stackd.engine.state.model import SpecRow
from stackd.engine.state.services.restart_rules import counted_restarts
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability, NodeState, RolloutState
from stackd.spec.stack import RestartCondition, RestartPolicy, UpdateConfig, UpdateOrder
from stackd.spec.stack.digest import spec_digest
from tests.support.builders.engine import BAD, FLAPPING, TEST_USER, ToyCluster, a_spec, on, once, settings

pytestmark = pytest.mark.slow

FIVE_SECONDS = Duration(5 * SECOND)


def policy(**fields: object) -> RestartPolicy:
    return RestartPolicy(**{"delay_ns": 0, **fields})  # type: ignore[arg-type]


def a_cluster(restart: RestartPolicy, *, image: str = "v1", replicas: int = 1, nodes: int = 1) -> ToyCluster:
    cluster = ToyCluster(nodes=nodes)
    cluster.run(a_spec(image, restart=restart), settings(replicas))
    cluster.rounds(4)
    return cluster


def fail(cluster: ToyCluster) -> None:
    cluster.report(cluster.running()[0], TaskState.FAILED, error="task: non-zero exit (1)", exit_code=1)


def test_failed_task_is_replaced_in_the_raft_log_entry_that_records_its_failure() -> None:
    cluster = a_cluster(policy())
    before = cluster.entries
    fail(cluster)
    assert cluster.entries == before + 1
    failed, successor = cluster.tasks()
    assert (failed.desired, cluster.state(failed)) == (TaskState.SHUTDOWN, TaskState.FAILED)
    assert (successor.slot, successor.desired, cluster.state(successor)) == (1, TaskState.RUNNING, TaskState.ASSIGNED)


def test_node_prepares_the_replacement_task_during_the_restart_delay() -> None:
    cluster = a_cluster(policy(delay_ns=FIVE_SECONDS))
    fail(cluster)
    failed_at = cluster.now
    cluster.rounds(6)
    successor = cluster.tasks()[-1]
    assert (successor.desired, cluster.state(successor)) == (TaskState.READY, TaskState.READY)
    cluster.until(lambda: bool(cluster.running()))
    assert cluster.view.status_of(successor.id).running_at >= failed_at + FIVE_SECONDS


def delay_after_failure(cluster: ToyCluster) -> float:
    """Fail the running task, wait for its replacement, and return the seconds for which that was held."""
    fail(cluster)
    gate = cluster.tasks()[-1].gate
    delay = gate.not_before - cluster.now if gate else 0
    cluster.now += delay
    cluster.until(lambda: bool(cluster.running()))
    return delay / SECOND


@pytest.mark.parametrize(
    ("delay", "limit", "expected"),
    [(5, 60, [5, 10, 20, 40, 60, 60, 60]), (5, 0, [5, 5, 5]), (0, 5, [0, 2, 4, 5]), (90, 60, [90, 90])],
)
def test_restart_delay_doubles_up_to_its_limit_until_a_task_lasts(delay: int, limit: int, expected: list[int]) -> None:
    cluster = ToyCluster(nodes=1)
    backs_off = msgspec.structs.replace(settings(1), max_restart_delay_ns=limit * SECOND)
    cluster.run(a_spec("v1", restart=policy(delay_ns=delay * SECOND)), backs_off)
    cluster.rounds(4)
    assert [delay_after_failure(cluster) for _ in expected] == expected
    cluster.now += MINUTE
    assert delay_after_failure(cluster) == delay


def without_written_delay() -> ToyCluster:
    cluster = ToyCluster(nodes=1)
    cluster.run(a_spec("v1", restart=RestartPolicy()), settings(1, max_restart_delay_ns=MINUTE, restarts_at_once=True))
    cluster.until(lambda: bool(cluster.running()))
    return cluster


@pytest.mark.parametrize(
    ("run_seconds", "expected"),
    [
        ([6, 6, 6, 6], [0, 10, 20, 40]),
        ([1, 6, 6], [5, 10, 20]),
        ([3600, 6, 6, 6], [0, 5, 10, 20]),
        ([6, 6, 60, 60], [0, 10, 0, 0]),
    ],
    ids=["a loop", "a crash at the start", "a loop after a long run", "the end of a loop"],
)
def test_only_a_task_that_has_run_steadily_restarts_at_once(run_seconds: list[int], expected: list[int]) -> None:
    cluster = without_written_delay()
    delays = []
    for seconds in run_seconds:
        cluster.now += seconds * SECOND
        delays.append(delay_after_failure(cluster))
    assert delays == expected


def test_written_delay_of_five_seconds_holds_after_a_steady_run() -> None:
    cluster = a_cluster(RestartPolicy())
    cluster.now += 10 * MINUTE
    assert delay_after_failure(cluster) == 5


@pytest.mark.parametrize(("seconds", "was_found", "waits"), [(1, True, False), (6, False, False), (1, False, True)])
def test_interrupted_task_waits_only_if_docker_has_just_stopped_it_soon_after_its_start(
    seconds: int, was_found: bool, waits: bool
) -> None:
    cluster = without_written_delay()
    cluster.now += seconds * SECOND
    cluster.report(cluster.running()[0], TaskState.FAILED, is_interrupted=True, was_found_interrupted=was_found)
    assert (cluster.tasks()[-1].desired is TaskState.READY) is waits


def test_restart_delay_survives_a_leader_change() -> None:
    cluster = a_cluster(policy(delay_ns=FIVE_SECONDS))
    fail(cluster)
    failed_at = cluster.now
    cluster.new_leader()
    cluster.until(lambda: bool(cluster.running()))
    assert FIVE_SECONDS <= cluster.now - failed_at <= FIVE_SECONDS + SECOND


def test_slot_is_refilled_when_both_its_tasks_fail_and_the_update_pauses() -> None:
    start_first = settings(1, update=UpdateConfig(order=UpdateOrder.START_FIRST))
    cluster = a_cluster(policy())
    cluster.run(a_spec("v2", restart=policy()), start_first)
    cluster.until(lambda: all(task.desired is TaskState.RUNNING for task in cluster.live()))
    ended = [cluster.view.status_of(task.id) for task in cluster.live()]
    assert len(ended) == 2
    failed = tuple(msgspec.structs.replace(status, state=TaskState.FAILED) for status in ended)
    cluster.submit(ReportTasks(node_id=cluster.running()[0].node_id, statuses=failed))
    rollout = cluster.view.rollouts.get(cluster.service().id)
    assert rollout is not None
    assert rollout.state is RolloutState.PAUSED
    assert [(task.slot, task.spec) for task in cluster.live()] == [(1, cluster.service().previous.spec)]


def test_task_rejected_before_its_start_still_waits_for_the_restart_delay() -> None:
    cluster = a_cluster(policy(delay_ns=FIVE_SECONDS), image=BAD)
    cluster.rounds(200)
    made = cluster.event_kinds().count("task.rejected")
    assert 4 <= made <= 6


@pytest.mark.parametrize(
    ("condition", "state", "restarts"),
    [
        (RestartCondition.ANY, TaskState.COMPLETE, True),
        (RestartCondition.ANY, TaskState.FAILED, True),
        (RestartCondition.ON_FAILURE, TaskState.COMPLETE, False),
        (RestartCondition.ON_FAILURE, TaskState.FAILED, True),
        (RestartCondition.ON_FAILURE, TaskState.REJECTED, True),
        (RestartCondition.NONE, TaskState.COMPLETE, False),
        (RestartCondition.NONE, TaskState.FAILED, False),
    ],
)
def test_restart_condition_decides_whether_a_task_is_restarted(
    condition: RestartCondition, state: TaskState, restarts: bool
) -> None:
    cluster = a_cluster(policy(condition=condition))
    cluster.report(cluster.running()[0], state, error="" if state is TaskState.COMPLETE else "gone")
    assert (len(cluster.tasks()) == 2) is restarts
    assert (len(cluster.live()) == 1) is restarts


def test_max_attempts_of_three_allows_four_tasks_per_slot_and_spec() -> None:
    cluster = a_cluster(policy(max_attempts=3), image=FLAPPING)
    cluster.rounds(40)
    assert len(cluster.tasks()) == 4
    assert cluster.live() == []
    assert cluster.health().health == "failed"
    assert "task.given_up" in cluster.event_kinds()
    spec = a_spec(FLAPPING, restart=policy(max_attempts=3), placement=on("node.role == worker"))
    changed = a_spec(FLAPPING, restart=policy(max_attempts=3, window_ns=3600 * SECOND))
    assert spec != changed
    cluster.submit(StageContent(specs=(SpecRow(digest=spec_digest(changed), spec=changed),)))
    cluster.submit(
        SetSpec(name="shop_web", spec=spec_digest(changed), settings=cluster.service().settings, principal=TEST_USER)
    )
    cluster.rounds(60)
    assert len([task for task in cluster.tasks() if task.spec == spec_digest(changed)]) == 4


def test_restart_attempts_survive_a_leader_change() -> None:
    cluster = a_cluster(policy(max_attempts=3), image=FLAPPING)
    for _ in range(20):
        cluster.new_leader()
        cluster.rounds(2)
    assert len(cluster.tasks()) == 4


def test_restart_attempts_are_reset_by_a_new_spec() -> None:
    cluster = a_cluster(policy(max_attempts=3))
    for _ in range(2):
        fail(cluster)
        cluster.rounds(6)
    assert len(cluster.running()[0].restarts) == 2
    cluster.run(a_spec(BAD, restart=policy(max_attempts=3)), settings(1))
    fail(cluster)
    assert [(task.spec, task.restarts) for task in cluster.live()] == [(cluster.service().spec, ())]


def test_task_that_fails_together_with_a_rollback_uses_a_restart_attempt() -> None:
    """The task prepared to replace it has the rolled-back spec and does not count as its replacement."""
    cluster = a_cluster(policy(delay_ns=FIVE_SECONDS, max_attempts=2), replicas=2)
    cluster.run(a_spec("v2", restart=policy()), settings(2))
    cluster.until(lambda: any(task.slot == 2 and task.desired is TaskState.READY for task in cluster.live()))
    (old,) = [task for task in cluster.running() if task.slot == 2]
    failed = msgspec.structs.replace(cluster.view.status_of(old.id), state=TaskState.FAILED)
    cluster.submit(RollbackService(name="shop_web", principal=TEST_USER), ReportTasks(node_id=old.node_id, statuses=(failed,)))
    (successor,) = [task for task in cluster.live() if task.slot == 2 and task.spec == old.spec]
    assert len(successor.restarts) == 1
    assert successor.gate is not None
    assert successor.gate.not_before == cluster.now + FIVE_SECONDS


def test_only_restarts_within_the_window_count_as_attempts() -> None:
    cluster = a_cluster(policy(max_attempts=2, window_ns=10 * SECOND))
    for _ in range(6):
        fail(cluster)
        cluster.rounds(6, after_ns=2 * SECOND)
    assert len(cluster.running()) == 1


def test_restart_exactly_one_window_ago_does_not_count() -> None:
    window = policy(max_attempts=3, window_ns=10 * SECOND)
    attempts = (Instant(5 * SECOND), Instant(5 * SECOND + 1))
    assert counted_restarts(window, attempts, Instant(15 * SECOND)) == attempts[1:]


def test_drain_skips_the_restart_delay_but_waits_for_the_old_task_to_stop() -> None:
    cluster = a_cluster(policy(delay_ns=FIVE_SECONDS), replicas=2, nodes=2)
    cluster.drain(1)
    old = next(task for task in cluster.tasks() if task.node_id == "node1")
    new = cluster.tasks()[-1] if cluster.tasks()[-1].slot == old.slot else cluster.tasks()[1]
    assert old.desired is TaskState.SHUTDOWN
    assert new.gate is not None
    assert new.gate.after == old.id
    cluster.rounds(6)
    assert [task.node_id for task in cluster.running()] == ["node2", "node2"]


def test_tasks_of_a_down_node_are_replaced_without_waiting_for_them_to_stop() -> None:
    cluster = a_cluster(policy(), replicas=1, nodes=2)
    (old,) = cluster.running()
    cluster.crash(int(old.node_id[-1]))
    cluster.until(lambda: bool([task for task in cluster.running() if task.id != old.id]))
    assert cluster.health().converged


@pytest.mark.parametrize("state", [NodeState.UNKNOWN, NodeState.DISCONNECTED])
def test_unknown_or_disconnected_node_keeps_its_tasks(state: NodeState) -> None:
    cluster = a_cluster(policy(), replicas=2, nodes=2)
    entries, tasks = cluster.entries, cluster.tasks()
    cluster.submit(ReportNode(id=tasks[0].node_id, state=state))
    cluster.rounds(3)
    assert cluster.entries == entries + 1
    assert cluster.tasks() == tasks


def test_a_paused_node_keeps_its_tasks() -> None:
    cluster = a_cluster(policy(), replicas=2, nodes=2)
    cluster.drain(1, Availability.PAUSE)
    cluster.rounds(3)
    assert len(cluster.tasks()) == 2


def test_a_task_moves_off_an_active_node_that_no_longer_satisfies_its_constraints() -> None:
    cluster = two_nodes_with_an_engine_label()
    cluster.describe_node(1)
    cluster.settle()
    assert [task.node_id for task in cluster.running()] == ["node2", "node2"]


def test_a_paused_node_keeps_tasks_whose_constraints_it_no_longer_satisfies_until_it_is_active() -> None:
    cluster = two_nodes_with_an_engine_label()
    kept = [task.id for task in cluster.tasks()]
    cluster.drain(1, Availability.PAUSE)
    cluster.describe_node(1)
    cluster.rounds(3)
    assert [task.id for task in cluster.running()] == kept
    assert cluster.health().converged
    cluster.drain(1, Availability.ACTIVE)
    cluster.settle()
    assert [task.node_id for task in cluster.running()] == ["node2", "node2"]


def two_nodes_with_an_engine_label() -> ToyCluster:
    """Return a two-node cluster with one replica on each, constrained to an engine label that `describe_node` can remove."""
    cluster = ToyCluster(nodes=2)
    for number in (1, 2):
        cluster.describe_node(number, engine_labels=(("disk", "ssd"),))
    cluster.run(a_spec(placement=on("engine.labels.disk == ssd")), settings(2))
    cluster.settle()
    assert {task.node_id for task in cluster.running()} == {"node1", "node2"}
    return cluster


def test_evicted_task_with_restart_condition_none_is_not_replaced() -> None:
    cluster = a_cluster(once(), replicas=1, nodes=2)
    (task,) = cluster.running()
    cluster.drain(int(task.node_id[-1]))
    cluster.rounds(5)
    assert [(task.desired, cluster.state(task)) for task in cluster.tasks()] == [(TaskState.SHUTDOWN, TaskState.SHUTDOWN)]


def test_replacement_waits_indefinitely_for_a_stopping_task_on_a_ready_node() -> None:
    cluster = a_cluster(policy(), replicas=1, nodes=2)
    (old,) = cluster.running()
    node = int(old.node_id[-1])
    cluster.alive.discard(old.node_id)  # the node stops responding but is not yet marked down
    cluster.drain(node)
    drained_at = cluster.now
    while cluster.now < drained_at + 10 * MINUTE:
        cluster.round(SECOND)
        assert cluster.running() == [cluster.view.tasks.get(old.id)]
    cluster.crash(node)
    cluster.until(lambda: any(task.node_id != old.node_id for task in cluster.running()))


def test_removing_a_node_label_moves_only_the_tasks_that_require_it() -> None:
    cluster = ToyCluster(nodes=2)
    for number in (1, 2):
        cluster.describe_node(number, engine_labels=(("disk", "ssd"),))
    cluster.deploy(
        ("fast", a_spec(placement=on("engine.labels.disk == ssd")), settings(2)),
        ("any", a_spec("v2"), settings(2)),
    )
    cluster.settle()
    kept = {task.id for task in cluster.running("shop_any")}
    cluster.describe_node(1)
    cluster.settle()
    assert {task.node_id for task in cluster.running("shop_fast")} == {"node2"}
    assert {task.id for task in cluster.running("shop_any")} == kept


def test_task_history_is_bounded_by_max_attempts_and_keeps_the_running_task() -> None:
    cluster = a_cluster(policy(max_attempts=8, window_ns=Duration(SECOND)))
    for _ in range(12):
        fail(cluster)
        cluster.rounds(8, after_ns=SECOND)
        assert len(cluster.running()) == 1
    assert len(cluster.tasks()) == 9


def test_old_task_completing_during_a_paused_update_is_replaced_with_the_new_spec() -> None:
    """The old task's restart policy does not decide, because the slot's latest task is one that may be restarted."""
    on_failure = policy(condition=RestartCondition.ON_FAILURE, max_attempts=3)
    cluster = a_cluster(on_failure)
    (old,) = cluster.running()
    cluster.run(a_spec(BAD, restart=on_failure), settings(1))
    cluster.until(lambda: rollout_state(cluster) is RolloutState.PAUSED)
    cluster.rounds(3)
    assert [task.id for task in cluster.live()] == [old.id]
    cluster.report(old, TaskState.COMPLETE, exit_code=0)
    (new,) = cluster.live()
    assert new.spec == cluster.service().spec
    assert len(new.restarts) == 1


def rollout_state(cluster: ToyCluster) -> RolloutState:
    rollout = cluster.view.rollouts.get(cluster.service().id)
    assert rollout is not None
    return rollout.state
