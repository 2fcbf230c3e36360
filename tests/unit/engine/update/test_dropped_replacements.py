"""Tests of prepared replacement tasks that are dropped or whose node shrinks."""

from __future__ import annotations

from stackd.base.time import MILLISECOND, SECOND, Duration, Instant
from stackd.engine.slots.fence import fence_end
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import FailureAction, Resources, RestartCondition, RestartPolicy, UpdateConfig
from tests.support.builders.engine import BAD, ToyCluster, a_spec, on, settings

NEVER = RestartPolicy(condition=RestartCondition.NONE)
NEARLY_ALL = Resources(nano_cpus=7_000_000_000)


def a_cluster_in_an_update() -> tuple[ToyCluster, Task, Task]:
    """Return a two-slot cluster during an update, with the old and the prepared task of slot 2. Restarts are disabled."""
    cluster = ToyCluster(nodes=2)
    cluster.run(a_spec(restart=NEVER), settings(2))
    cluster.settle()
    cluster.run(a_spec("v2", restart=NEVER), settings(2))
    cluster.until(lambda: any(cluster.view.status_of(task.id).state is TaskState.READY for task in prepared(cluster)))
    (new,) = [task for task in prepared(cluster) if task.slot == 2]
    (old,) = [task for task in cluster.running() if task.slot == 2]
    assert new.node_id == old.node_id
    return cluster, old, new


def prepared(cluster: ToyCluster) -> list[Task]:
    return [task for task in cluster.live() if task.desired is TaskState.READY]


def test_replica_with_no_restarts_left_gets_no_new_task_when_its_replacement_is_cancelled() -> None:
    """The updater fills the slot later; the orchestrator must not treat it as empty. `ToyCluster` checks each log entry."""
    cluster, old, new = a_cluster_in_an_update()
    cluster.drain(int(old.node_id.removeprefix("node")))
    dropped = cluster.view.tasks.get(new.id)
    assert dropped is not None
    assert dropped.desired is TaskState.REMOVE
    cluster.settle()
    assert cluster.images() == ["v2", "v2"]


def test_waiting_replacement_is_evicted_from_an_overcommitted_node_once_the_old_task_stops() -> None:
    """The task counts against the node's capacity before it runs, whatever the same decision does with it."""
    cluster = ToyCluster()
    cluster.run(a_spec(reservations=NEARLY_ALL), settings(1))
    cluster.settle()
    (old,) = cluster.running()
    cluster.run(a_spec("v2", reservations=NEARLY_ALL), settings(1))
    cluster.until(lambda: cluster.view.status_of(old.id).state is TaskState.SHUTDOWN)
    (new,) = cluster.live()
    assert cluster.view.status_of(new.id).state is TaskState.READY
    cluster.shrink(1, cpus=1)
    assert new.id not in [task.id for task in cluster.live()]


def test_recreated_replacement_task_inherits_the_restart_count() -> None:
    """The limit of three attempts holds even if the second attempt is evicted before it ends."""
    cluster = ToyCluster()
    wanted = settings(1, update=UpdateConfig(failure_action=FailureAction.CONTINUE, monitor_ns=0))
    cluster.run(a_spec(), wanted)
    cluster.settle()
    for number in (2, 3):
        cluster.join(number)
        cluster.describe_node(number, engine_labels=(("disk", "ssd"),))
    retried = RestartPolicy(delay_ns=0, max_attempts=2)
    cluster.run(a_spec(BAD, restart=retried, placement=on("engine.labels.disk == ssd")), wanted)
    cluster.until(lambda: any(task.restarts for task in prepared(cluster)))
    (second,) = prepared(cluster)
    cluster.describe_node(int(second.node_id.removeprefix("node")))
    (again,) = prepared(cluster)
    assert again.id != second.id
    assert len(again.restarts) == 1
    cluster.rounds(30)
    assert cluster.event_kinds().count("task.rejected") == 3
    assert cluster.images() == ["v1"]


def test_eviction_during_an_update_does_not_reset_restart_attempts() -> None:
    """The slot has used its three attempts of the new spec, and evicting the old task grants no more."""
    cluster = ToyCluster(nodes=2)
    wanted = settings(2, update=UpdateConfig(failure_action=FailureAction.CONTINUE, monitor_ns=0))
    cluster.run(a_spec(), wanted)
    cluster.settle()
    cluster.run(a_spec(BAD, restart=RestartPolicy(delay_ns=SECOND, max_attempts=2)), wanted)
    cluster.until(lambda: cluster.event_kinds().count("task.rejected") >= 2)
    cluster.drain(1)
    cluster.rounds(100)
    assert cluster.event_kinds().count("task.rejected") == 6
    assert cluster.images() == ["v1"]


def test_retried_task_does_not_start_while_an_at_most_once_task_may_run_on_a_lost_node() -> None:
    """The restart delay expires in the same decision in which the old task's node is marked down."""
    cluster = ToyCluster()
    wanted = settings(1, update=UpdateConfig(failure_action=FailureAction.CONTINUE, monitor_ns=0))
    cluster.run(a_spec(fence=True), wanted)
    cluster.settle()
    (old,) = cluster.running()
    cluster.join(2)
    retried = RestartPolicy(delay_ns=Duration(SECOND))
    cluster.run(a_spec(BAD, fence=True, restart=retried, placement=on("node.id == node2")), wanted)
    cluster.until(lambda: any(task.gate for task in prepared(cluster)))
    (again,) = prepared(cluster)
    assert again.gate is not None
    cluster.now = Instant(again.gate.not_before + MILLISECOND)
    cluster.crash(int(old.node_id.removeprefix("node")))
    (waiting,) = prepared(cluster)
    assert waiting.gate is not None
    assert (waiting.id, waiting.gate.after) == (again.id, old.id)
    assert fence_end(cluster.view, old) > cluster.now + 20 * SECOND
