"""Tests of start-first drains, fencing, and nodes that go down, are removed or shrink."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from stackd.base.time import HOUR, MINUTE, SECOND, Duration
from stackd.engine.admit.inputs import Rejected, RemoveNode, RemoveService, ReportNode, ReportTasks, ScaleService, Wake
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability, NodeState
from stackd.spec.stack import Port, PublishMode, Resources, RestartPolicy, TaskSpec, UpdateConfig
from tests.support.builders.engine import BAD, TEST_USER, ToyCluster, a_spec, on, once, settings


def a_cluster(replicas: int = 2, nodes: int = 2, spec: TaskSpec | None = None, **fields: Any) -> ToyCluster:
    cluster = ToyCluster(nodes=nodes)
    cluster.run(spec or a_spec(), settings(replicas, **{"drain_start_first": True, **fields}))
    cluster.settle()
    return cluster


def on_node(cluster: ToyCluster, number: int) -> list[Task]:
    return [task for task in cluster.running() if task.node_id == f"node{number}"]


def lowest_while(cluster: ToyCluster, rounds: int) -> int:
    lowest = len(cluster.running())
    for _ in range(rounds):
        cluster.round()
        lowest = min(lowest, len(cluster.running()))
    return lowest


def test_drain_start_first_runs_the_replacement_before_stopping_the_old_task() -> None:
    cluster = a_cluster()
    (old,) = on_node(cluster, 1)
    cluster.drain(1)
    assert old in cluster.live()
    assert lowest_while(cluster, 12) == 2
    assert {task.node_id for task in cluster.running()} == {"node2"}
    assert cluster.health().converged
    assert all(not task.replaces and task.order is None for task in cluster.live())


def test_drain_without_start_first_stops_tasks_immediately() -> None:
    cluster = a_cluster(drain_start_first=False)
    (old,) = on_node(cluster, 1)
    cluster.drain(1)
    assert old not in cluster.live()
    assert lowest_while(cluster, 12) == 1


def test_drain_evicts_tasks_immediately_during_a_slow_update() -> None:
    cluster = ToyCluster(nodes=2)
    slow = settings(4, update=UpdateConfig(parallelism=2, monitor_ns=0, delay_ns=Duration(HOUR)))
    cluster.run(a_spec("v1"), slow)
    cluster.settle()
    cluster.run(a_spec("v2", placement=on("node.hostname == host2")), slow)
    cluster.until(lambda: "v2" in cluster.images())
    cluster.rounds(5)
    prepared = {task.replaces for task in cluster.live() if task.desired is TaskState.READY}
    assert prepared & {task.id for task in on_node(cluster, 1)}
    cluster.drain(1)
    assert not [task for task in cluster.live() if task.node_id == "node1"]
    cluster.rounds(10)
    assert len(on_node(cluster, 2)) == 4


def test_drain_stops_the_old_task_at_the_progress_deadline_if_no_replacement_runs() -> None:
    update = UpdateConfig(monitor_ns=0, progress_deadline_ns=Duration(20 * SECOND))
    cluster = a_cluster(1, 2, a_spec(placement=on("node.labels.x != y")), update=update)
    (old,) = cluster.running()
    other = 2 if old.node_id == "node1" else 1
    cluster.drain(other, Availability.PAUSE)
    cluster.drain(int(old.node_id[-1]))
    cluster.rounds(19, after_ns=SECOND)
    assert [task.id for task in cluster.running()] == [old.id]
    cluster.rounds(5, after_ns=SECOND)
    assert cluster.running() == []
    cluster.drain(other, Availability.ACTIVE)
    cluster.settle()


def test_drain_retries_a_failed_replacement_while_the_old_task_runs() -> None:
    cluster = a_cluster(1, 2, a_spec(restart=RestartPolicy(delay_ns=Duration(SECOND))))
    (old,) = cluster.running()
    cluster.broken.add("v1")
    cluster.drain(int(old.node_id[-1]))
    cluster.rounds(40)
    assert [task.id for task in cluster.running()] == [old.id]
    cluster.broken.clear()
    cluster.until(lambda: bool(cluster.running()) and cluster.running()[0].id != old.id)
    cluster.settle()


def test_drain_keeps_the_old_task_until_the_deadline_when_restarts_are_exhausted() -> None:
    update = UpdateConfig(monitor_ns=0, progress_deadline_ns=Duration(MINUTE))
    cluster = a_cluster(1, 2, a_spec(restart=RestartPolicy(delay_ns=0, max_attempts=2)), update=update)
    (old,) = cluster.running()
    cluster.broken.add("v1")
    cluster.drain(int(old.node_id[-1]))
    cluster.rounds(30)
    assert [task.id for task in cluster.running()] == [old.id]
    assert len(cluster.tasks()) == 3
    cluster.rounds(10, after_ns=10 * SECOND)
    assert cluster.running() == []


def test_reactivating_a_node_during_a_drain_leaves_no_duplicate_task() -> None:
    cluster = a_cluster()
    cluster.drain(1)
    cluster.drain(1, Availability.ACTIVE)
    cluster.settle()
    assert len(cluster.running()) == 2


def test_draining_the_node_of_the_replacement_too_causes_no_downtime() -> None:
    cluster = a_cluster(1, 3)
    (old,) = cluster.running()
    cluster.drain(int(old.node_id[-1]))
    replacement = cluster.live()[-1]
    cluster.drain(int(replacement.node_id[-1]))
    lowest = lowest_while(cluster, 12)
    assert lowest == 1
    assert {task.node_id for task in cluster.running()}.isdisjoint({old.node_id, replacement.node_id})


def test_update_during_a_drain_moves_tasks_with_the_new_spec() -> None:
    cluster = a_cluster(2)
    cluster.drain(1)
    cluster.run(a_spec("v2"), settings(2, drain_start_first=True))
    cluster.settle()
    assert cluster.images() == ["v2", "v2"]
    assert {task.node_id for task in cluster.running()} == {"node2"}


def test_drain_stops_an_at_most_once_task_before_its_replacement_runs() -> None:
    cluster = a_cluster(1, 2, a_spec(fence=True))
    cluster.drain(int(cluster.running()[0].node_id[-1]))
    most = 0
    for _ in range(12):
        cluster.round()
        most = max(most, len(cluster.running()))
    assert most == 1
    cluster.settle()


def test_start_first_drain_survives_a_leader_change() -> None:
    cluster = a_cluster()
    cluster.drain(1)
    cluster.round()
    cluster.new_leader()
    assert lowest_while(cluster, 12) == 2
    assert {task.node_id for task in cluster.running()} == {"node2"}


# Fencing.


def lost_at(cluster: ToyCluster, task: Task) -> int:
    cluster.crash(int(task.node_id[-1]))
    return cluster.now


@pytest.mark.parametrize("fence", [True, False])
def test_at_most_once_task_is_replaced_only_after_its_lost_node_must_have_stopped_it(fence: bool) -> None:
    cluster = a_cluster(1, 2, a_spec(fence=fence))
    (old,) = cluster.running()
    at = lost_at(cluster, old)
    cluster.until(lambda: any(task.id != old.id for task in cluster.running()), limit=600)
    waited = cluster.now - at
    lease, grace = 15 * SECOND, 10 * SECOND
    assert waited >= lease + grace if fence else waited < SECOND


def test_at_most_once_task_that_is_stopping_on_a_lost_node_delays_its_replacement() -> None:
    cluster = a_cluster(1, 2, a_spec(fence=True))
    (old,) = cluster.running()
    cluster.alive.discard(old.node_id)
    cluster.drain(int(old.node_id[-1]))
    cluster.rounds(10, after_ns=10 * SECOND)  # there is no timeout, because the node may still be running the task
    assert [task.id for task in cluster.running()] == [old.id]
    at = lost_at(cluster, old)
    cluster.until(lambda: len(cluster.running()) == 2, limit=600)
    assert cluster.now - at >= 25 * SECOND


def test_wait_for_a_lost_at_most_once_task_survives_a_leader_change_and_node_removal() -> None:
    cluster = a_cluster(1, 2, a_spec(fence=True))
    (old,) = cluster.running()
    cluster.alive.discard(old.node_id)
    cluster.submit(RemoveNode(id=old.node_id, principal=TEST_USER, force=True))
    at = cluster.now
    cluster.new_leader()
    cluster.until(lambda: bool([task for task in cluster.running() if task.id != old.id]), limit=600)
    assert cluster.now - at >= 25 * SECOND


def test_scaling_down_and_up_still_waits_for_an_at_most_once_task_on_a_lost_node() -> None:
    """The lost task is marked for removal, but it may still be running."""
    cluster = a_cluster(1, 2, a_spec(fence=True))
    (lost,) = cluster.running()
    cluster.alive.discard(lost.node_id)
    cluster.submit(RemoveNode(id=lost.node_id, principal=TEST_USER, force=True))
    at = cluster.now
    for replicas in (0, 1):
        cluster.submit(ScaleService(name="shop_web", replicas=replicas, principal=TEST_USER))
        cluster.rounds(2)
    cluster.until(lambda: any(task.id != lost.id for task in cluster.running()))
    assert cluster.now - at >= 25 * SECOND


# Down and removed nodes.


def test_the_tasks_of_a_node_that_is_down_for_a_day_are_orphaned() -> None:
    cluster = a_cluster()
    (old,) = on_node(cluster, 1)
    cluster.crash(1)
    cluster.rounds(23, after_ns=HOUR)
    assert cluster.state(old) is TaskState.RUNNING
    cluster.rounds(2, after_ns=HOUR)
    assert cluster.state(old) is TaskState.ORPHANED
    status = cluster.view.status_of(old.id)
    assert status.at == cluster.view.now


def test_leader_change_does_not_reset_the_orphan_timeout() -> None:
    cluster = a_cluster()
    (old,) = on_node(cluster, 1)
    cluster.crash(1)
    cluster.rounds(12, after_ns=HOUR)
    cluster.new_leader()
    cluster.rounds(13, after_ns=HOUR)
    assert cluster.state(old) is TaskState.ORPHANED


def test_the_late_report_of_an_orphaned_task_is_ignored() -> None:
    cluster = a_cluster()
    (old,) = on_node(cluster, 1)
    cluster.crash(1)
    cluster.rounds(25, after_ns=HOUR)
    cluster.recover(1)
    cluster.report(old, TaskState.SHUTDOWN)
    assert cluster.state(old) is TaskState.ORPHANED
    cluster.settle()


def test_force_removing_a_node_orphans_and_reschedules_its_tasks() -> None:
    cluster = a_cluster()
    (old,) = on_node(cluster, 1)
    reply = cluster.submit(RemoveNode(id=old.node_id, principal=TEST_USER))
    assert isinstance(reply, Rejected)
    assert reply.code == "node.remove.up"
    cluster.alive.discard(old.node_id)
    cluster.submit(RemoveNode(id=old.node_id, principal=TEST_USER, force=True))
    assert cluster.state(old) is TaskState.ORPHANED
    cluster.settle()
    assert {task.node_id for task in cluster.running()} == {"node2"}
    assert cluster.submit(ReportNode(id=old.node_id, state=NodeState.DOWN)) is not None
    assert old.node_id not in cluster.view.nodes


def test_nodes_are_unknown_to_a_new_leader_until_they_register() -> None:
    cluster = a_cluster()
    cluster.alive.discard(cluster.running()[0].node_id)
    cluster.new_leader()
    states = {status.state for status in cluster.view.node_statuses.values()}
    assert states == {NodeState.UNKNOWN, NodeState.READY}
    assert len(cluster.running()) == 2
    assert "node.unknown" not in cluster.event_kinds()


def test_node_that_loses_resources_evicts_its_newest_tasks_until_the_rest_fit() -> None:
    cluster = ToyCluster(nodes=1, cpus=4)
    cluster.run(a_spec(reservations=Resources(nano_cpus=10**9)), settings(4))
    cluster.settle()
    for slot in (1, 2):  # make the lowest slots hold the newest tasks
        cluster.report(next(task for task in cluster.running() if task.slot == slot), TaskState.FAILED, error="gone")
        cluster.settle()
    oldest = [task.id for task in cluster.running() if task.slot in (3, 4)]
    cluster.describe_node(1, resources=Resources(nano_cpus=2 * 10**9, memory_bytes=1 << 30))
    cluster.rounds(6)
    assert [task.id for task in cluster.running()] == oldest
    cluster.join(2, cpus=4)
    cluster.settle()
    assert len(cluster.running()) == 4


def test_paused_node_keeps_its_tasks_after_losing_resources() -> None:
    cluster = ToyCluster(nodes=1, cpus=4)
    cluster.run(a_spec(reservations=Resources(nano_cpus=10**9)), settings(4))
    cluster.settle()
    cluster.drain(1, Availability.PAUSE)
    cluster.describe_node(1, resources=Resources(nano_cpus=10**9))
    cluster.rounds(6)
    assert len(cluster.running()) == 4


def test_update_on_a_full_node_evicts_no_tasks() -> None:
    cluster = ToyCluster(nodes=1, cpus=2)
    cluster.run(a_spec(reservations=Resources(nano_cpus=10**9)), settings(2))
    cluster.settle()
    cluster.run(a_spec("v2", reservations=Resources(nano_cpus=10**9)), settings(2))
    cluster.settle()
    assert cluster.images() == ["v2", "v2"]
    assert "task.restarted" not in cluster.event_kinds()


def test_drain_does_not_replace_a_task_with_restart_condition_none() -> None:
    cluster = a_cluster(1, 2, a_spec(restart=once()))
    cluster.drain(int(cluster.running()[0].node_id[-1]))
    cluster.rounds(6)
    assert cluster.running() == []
    assert len(cluster.tasks()) == 1


def test_drained_task_without_a_free_port_elsewhere_runs_until_the_deadline() -> None:
    port = Port(target=80, published=80, mode=PublishMode.HOST)
    update = UpdateConfig(monitor_ns=0, progress_deadline_ns=Duration(30 * SECOND))
    cluster = a_cluster(2, 2, a_spec(ports=(port,)), update=update)
    cluster.drain(1)
    cluster.rounds(10, after_ns=SECOND)
    assert len(cluster.running()) == 2
    cluster.rounds(25, after_ns=SECOND)
    assert [task.node_id for task in cluster.running()] == ["node2"]
    assert cluster.health().health == "degraded"


def test_update_to_a_bad_image_keeps_the_old_task_with_drain_start_first() -> None:
    cluster = a_cluster(1, 2)
    (old,) = cluster.running()
    cluster.run(a_spec(BAD), settings(1, drain_start_first=True))
    cluster.rounds(10)
    assert [task.id for task in cluster.running()] == [old.id]


def test_removed_at_most_once_task_is_deleted_if_its_timeout_and_a_status_report_coincide() -> None:
    cluster = a_cluster(2, 2, a_spec(fence=True))
    (lost,), (other,) = on_node(cluster, 1), on_node(cluster, 2)
    cluster.alive.discard(lost.node_id)
    cluster.submit(RemoveNode(id=lost.node_id, principal=TEST_USER, force=True))
    cluster.submit(RemoveService(name="shop_web", principal=TEST_USER))
    cluster.now += MINUTE
    statuses = [cluster.view.status_of(task.id) for task in cluster.view.tasks_of_node(other.node_id)]
    stopped = tuple(msgspec.structs.replace(status, state=TaskState.SHUTDOWN) for status in statuses)
    due = tuple(cluster.wakeups)
    cluster.submit(Wake(services=due, whole=False), ReportTasks(node_id=other.node_id, statuses=stopped))
    assert not cluster.view.tasks
    assert not cluster.view.services


def test_removed_at_most_once_task_is_deleted_after_the_service_drops_that_guarantee() -> None:
    cluster = a_cluster(2, 2, a_spec(fence=True))
    (lost,) = on_node(cluster, 1)
    cluster.alive.discard(lost.node_id)
    cluster.submit(RemoveNode(id=lost.node_id, principal=TEST_USER, force=True))
    cluster.run(a_spec(), settings(0))
    cluster.rounds(20, after_ns=SECOND)
    assert lost.id in cluster.view.tasks
    cluster.rounds(20, after_ns=SECOND)
    assert lost.id not in cluster.view.tasks
