"""Tests of connected but unhealthy nodes, which get no new tasks and later lose their tasks until they recover."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.base.time import DAY, SECOND
from stackd.engine.admit.inputs import FullPass, ReportNode
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import HOST_SHUTDOWN, Availability, NodeCondition, NodeState
from stackd.spec.stack import Mount, MountType, ServiceMode
from tests.support.builders.engine import NO_WAIT, QUICK, ContainerSpec, TaskSpec, ToyCluster, a_spec, settings

ENGINE_DOWN = NodeCondition(reason="its Docker engine does not answer", unattended=True)
ENGINE_LONG_DOWN = replace(ENGINE_DOWN, lasting=True)
FULL = NodeCondition(reason="its data directory is full")
LONG_FULL = replace(FULL, lasting=True)


def a_cluster(nodes: int = 3, replicas: int = 3, spec: TaskSpec | None = None, **fields: object) -> ToyCluster:
    cluster = ToyCluster(nodes=nodes, **fields)
    cluster.run(spec or replace(a_spec(), restart=NO_WAIT), settings(replicas))
    cluster.settle()
    return cluster


def state_of(cluster: ToyCluster, number: int = 1) -> tuple[NodeState, str]:
    status = cluster.view.node_statuses.get(f"node{number}")
    return status.state, status.message


def running_nodes(cluster: ToyCluster) -> list[str]:
    """Return the nodes of the tasks that are and should be running, ignoring those left on a down node."""
    return sorted(task.node_id for task in cluster.running() if task.desired is TaskState.RUNNING)


def test_briefly_unhealthy_node_keeps_its_tasks_but_gets_no_new_ones() -> None:
    cluster = a_cluster()
    before = running_nodes(cluster)
    cluster.report_condition(1, ENGINE_DOWN)
    assert state_of(cluster) == (NodeState.DISCONNECTED, ENGINE_DOWN.reason)
    cluster.run(replace(a_spec(), restart=NO_WAIT), settings(6))
    cluster.settle()
    assert len(running_nodes(cluster)) == 6
    assert running_nodes(cluster).count("node1") == before.count("node1") == 1
    cluster.report_condition(1, None)
    assert state_of(cluster) == (NodeState.READY, "")


def test_tasks_are_rescheduled_when_docker_engine_stays_unreachable() -> None:
    cluster = a_cluster()
    cluster.report_condition(1, ENGINE_DOWN)
    cluster.report_condition(1, ENGINE_LONG_DOWN)
    assert state_of(cluster) == (NodeState.DOWN, ENGINE_DOWN.reason)
    cluster.until(lambda: len([one for one in running_nodes(cluster) if one != "node1"]) == 3)
    assert "node.down" in cluster.event_kinds()
    cluster.report_condition(1, None)
    cluster.settle()
    assert state_of(cluster) == (NodeState.READY, "")
    assert "node1" not in running_nodes(cluster)


def test_update_completes_although_an_unhealthy_node_reports_nothing() -> None:
    cluster = a_cluster()
    cluster.report_condition(1, ENGINE_LONG_DOWN)
    cluster.run(replace(a_spec("v2"), restart=NO_WAIT), settings(3, update=QUICK))
    cluster.until(lambda: cluster.health().converged)
    assert running_nodes(cluster) == ["node2", "node2", "node3"] or running_nodes(cluster) == ["node2", "node3", "node3"]


def test_unhealthy_node_keeps_its_tasks_while_there_is_no_other_node() -> None:
    cluster = a_cluster(nodes=1)
    cluster.report_condition(1, ENGINE_LONG_DOWN)
    assert state_of(cluster) == (NodeState.DISCONNECTED, ENGINE_DOWN.reason)
    before = {task.id for task in cluster.live()}
    cluster.join(2)
    assert {task.id for task in cluster.live()} == before
    cluster.report_condition(1, ENGINE_LONG_DOWN)  # the agent repeats the condition with every heartbeat
    assert state_of(cluster) == (NodeState.DOWN, ENGINE_DOWN.reason)
    cluster.settle()
    assert running_nodes(cluster) == ["node2"] * 3


def test_at_most_once_task_on_an_unhealthy_node_is_replaced_only_once_it_must_have_stopped() -> None:
    cluster = a_cluster(replicas=1, spec=replace(a_spec(), restart=NO_WAIT, fence=True))
    (task,) = cluster.running()
    number = int(task.node_id.removeprefix("node"))
    cluster.report_condition(number, ENGINE_LONG_DOWN)
    cluster.rounds(20, 60 * SECOND)
    cluster.rounds(2, DAY)
    assert [one.id for one in cluster.live()] == [task.id]

    cluster.submit(ReportNode(id=task.node_id, state=NodeState.DISCONNECTED, message="the node's connection was lost"))
    assert state_of(cluster, number)[0] is NodeState.DOWN
    cluster.crash(number)  # the node's lease starts to expire now
    cluster.rounds(5, SECOND)
    assert not [one for one in cluster.running() if one.id != task.id]
    cluster.until(lambda: any(one.id != task.id for one in cluster.running()), limit=600)


def test_at_most_once_task_leaves_a_drained_node_once_the_node_is_healthy() -> None:
    cluster = a_cluster(replicas=1, spec=replace(a_spec(), restart=NO_WAIT, fence=True))
    (task,) = cluster.running()
    number = int(task.node_id.removeprefix("node"))
    cluster.report_condition(number, ENGINE_LONG_DOWN)
    cluster.drain(number, Availability.DRAIN)
    cluster.rounds(20, SECOND)
    assert [one.id for one in cluster.live()] == [task.id]
    cluster.report_condition(number, None)
    cluster.settle()
    assert task.id not in [one.id for one in cluster.running()]


def test_node_with_a_full_disk_keeps_running_tasks_and_loses_unstarted_ones() -> None:
    cluster = a_cluster(replicas=2)
    cluster.run(replace(a_spec(), restart=NO_WAIT), settings(3))
    (new,) = [task for task in cluster.live() if cluster.state(task) is not TaskState.RUNNING]
    running = {task.id for task in cluster.running()}
    number = int(new.node_id.removeprefix("node"))
    cluster.report_condition(number, FULL)
    assert new.id in [task.id for task in cluster.live()]
    cluster.report_condition(number, LONG_FULL)
    assert state_of(cluster, number) == (NodeState.DISCONNECTED, FULL.reason)
    cluster.settle()
    assert new.node_id not in running_nodes(cluster)
    assert running <= {task.id for task in cluster.running()}


def test_global_update_skips_a_node_with_a_full_disk_until_it_recovers() -> None:
    cluster = ToyCluster(nodes=3)
    cluster.run(replace(a_spec(), restart=NO_WAIT), settings(mode=ServiceMode.GLOBAL, update=QUICK))
    cluster.settle()
    cluster.report_condition(1, LONG_FULL)
    cluster.run(replace(a_spec("v2"), restart=NO_WAIT), settings(mode=ServiceMode.GLOBAL, update=QUICK))
    cluster.until(lambda: cluster.images().count("v2") == 2)
    cluster.report_condition(1, None)
    cluster.settle()
    assert cluster.images() == ["v2"] * 3


def test_task_pinned_to_an_unhealthy_node_reports_the_node_condition() -> None:
    volume = Mount(type=MountType.VOLUME, source="shop_data", target="/data")
    cluster = a_cluster(replicas=1, spec=TaskSpec(container=ContainerSpec(image="v1", mounts=(volume,)), restart=NO_WAIT))
    (task,) = cluster.running()
    cluster.report_condition(int(task.node_id.removeprefix("node")), ENGINE_LONG_DOWN)
    (waiting,) = cluster.live()
    assert "is unhealthy: its Docker engine does not answer" in cluster.view.status_of(waiting.id).error

    cluster.report_condition(int(task.node_id.removeprefix("node")), None)
    assert cluster.state(waiting) is TaskState.PENDING
    assert "still stopping" in cluster.view.status_of(waiting.id).error
    cluster.settle()
    assert [one.id for one in cluster.running()] == [waiting.id]


def test_unhealthy_node_stays_down_across_a_leader_change() -> None:
    cluster = a_cluster()
    cluster.report_condition(1, ENGINE_LONG_DOWN)
    cluster.submit(FullPass())
    assert state_of(cluster) == (NodeState.DOWN, ENGINE_DOWN.reason)
    cluster.report_condition(1, ENGINE_DOWN)  # the agent was restarted, so the condition is not yet marked as lasting
    assert state_of(cluster) == (NodeState.DOWN, ENGINE_DOWN.reason)


@pytest.mark.parametrize("fence", [False, True])
def test_task_on_a_host_that_shuts_down_is_replaced_only_after_it_has_stopped(fence: bool) -> None:
    cluster = a_cluster(replicas=1, spec=replace(a_spec(), restart=NO_WAIT, fence=fence))
    (task,) = cluster.running()
    number = int(task.node_id.removeprefix("node"))
    cluster.report_condition(number, HOST_SHUTDOWN)
    assert state_of(cluster, number) == (NodeState.DOWN, "the host is shutting down")
    assert cluster.view.tasks[task.id].desired is TaskState.SHUTDOWN
    assert [one.desired for one in cluster.live() if one.id != task.id] == [TaskState.READY]
    cluster.report(task, TaskState.SHUTDOWN)
    cluster.settle()
    assert [one.node_id != task.node_id for one in cluster.running()] == [True]


def test_task_is_replaced_if_its_host_goes_silent_during_the_shutdown() -> None:
    cluster = a_cluster(replicas=1)
    (task,) = cluster.running()
    cluster.report_condition(int(task.node_id.removeprefix("node")), HOST_SHUTDOWN)
    cluster.submit(ReportNode(id=task.node_id, state=NodeState.DOWN, message="heartbeat failure"))
    assert [one.desired for one in cluster.live() if one.id != task.id] == [TaskState.RUNNING]
