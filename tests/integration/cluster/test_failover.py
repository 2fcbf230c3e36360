"""Leader failover: another manager resumes the operation in progress, and running tasks are unaffected."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from stackd.api.cluster import UPDATE_NODE, UpdateNodeRequest
from stackd.api.control.service import (
    NODES,
    REMOVE_STACK,
    SCALE,
    STACKS,
    TASKS,
    UPDATE,
    ListRequest,
    NameRequest,
    ScaleRequest,
    UpdateRequest,
)
from stackd.api.rpc.method import Empty
from stackd.api.views import ServiceView, TaskView
from stackd.engine.state.values import Availability
from tests.support.builders.stack_files import workers
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of
from tests.support.hosts.node import alive

pytestmark = pytest.mark.needs("root", "net")

JOB = "work_job"
WRITE_SECONDS = 2.0
"""Maximum time from killing the leader to the next accepted write."""
ATTEMPTS = 4
"""Number of failover attempts. A busy machine is sometimes slow, but not every time."""


@pytest.fixture(scope="module")
def started() -> Iterator[Cluster]:
    with cluster_of(4) as cluster:
        cluster.form(3)
        yield cluster


@pytest.fixture
def cluster(started: Cluster) -> Iterator[Cluster]:
    """Provide three healthy managers and a worker with nothing deployed, and restore that state afterwards."""
    yield started
    for node in started.nodes:
        if not node.is_running:
            node.start()
    started.until_ready(3)
    leader = started.leader()
    with leader.client() as client:
        for stack in client.call(STACKS, Empty()).items:
            client.call(REMOVE_STACK, NameRequest(name=stack.name))
        for view in client.call(NODES, Empty()).items:
            client.call(UPDATE_NODE, UpdateNodeRequest(name=view.id, availability=Availability.ACTIVE))
    leader.eventually(lambda: not leader.services(), "everything is removed")


def deploy(cluster: Cluster, text: str) -> None:
    manager = cluster[0]
    file = manager.home / "stack.yaml"
    file.write_text(text)
    done = manager.cli("apply", "-f", file)
    assert done.code == 0, f"{done.err}\n{cluster.report()}"


def kill_leader(cluster: Cluster) -> tuple[ClusterNode, ClusterNode]:
    """Kill the leader, and return it together with a surviving manager."""
    leader = cluster.leader()
    leader.kill()
    return leader, next(node for node in cluster.nodes[:3] if node is not leader)


def job(manager: ClusterNode) -> ServiceView:
    return manager.services()[JOB]


def pids(tasks: list[TaskView]) -> dict[str, int]:
    return {task.id: task.pid for task in tasks}


def scaled(manager: ClusterNode, replicas: int) -> bool:
    """Scale the service. Raises StackdError if the request is rejected."""
    with manager.client() as client:
        client.call(SCALE, ScaleRequest(name=JOB, replicas=replicas))
    return True


def test_failover_accepts_writes_within_two_seconds_and_keeps_tasks_running(cluster: Cluster) -> None:
    deploy(cluster, workers(replicas=4))
    before = pids(cluster[0].running_tasks(JOB))
    took: list[float] = []
    while min(took, default=WRITE_SECONDS) >= WRITE_SECONDS:
        assert len(took) < ATTEMPTS, took
        leader, manager = kill_leader(cluster)
        killed = time.monotonic()
        cluster.eventually(lambda manager=manager: scaled(manager, 5 + len(took)), "a write is accepted")
        took.append(time.monotonic() - killed)
        assert all(alive(pid) for pid in before.values())
        leader.start()
        cluster.until_ready(3)
    cluster.eventually(lambda: job(manager).converged, "the service has converged")
    after = pids(manager.running_tasks(JOB))
    assert before.items() <= after.items()
    assert len(after) == 4 + len(took)


def test_rolling_update_resumes_after_leader_failover(cluster: Cluster) -> None:
    deploy(cluster, workers("1", replicas=6, update="monitor: 100ms, delay: 1s, parallelism: 1"))
    with cluster[0].client() as client:
        client.call(UPDATE, UpdateRequest(name=JOB, env_add=("RELEASE=2",)))
    cluster.eventually(lambda: 1 <= job(cluster[0]).updated < 6, "the update is under way")
    leader, manager = kill_leader(cluster)
    cluster.eventually(lambda: job(manager).rollout, "another manager answers")
    leader.start()
    cluster.eventually(lambda: job(manager).converged and job(manager).updated == 6, "the update has ended")
    slots = [task.slot for task in manager.history(JOB)]
    assert {slot: slots.count(slot) for slot in slots} == dict.fromkeys(range(1, 7), 2)  # each task was replaced exactly once


def test_node_drain_completes_after_leader_failover(cluster: Cluster) -> None:
    deploy(cluster, workers(replicas=8))
    leader = cluster.leader()
    victim = next(node for node in cluster.nodes if node is not leader)
    with leader.client() as client:
        client.call(UPDATE_NODE, UpdateNodeRequest(name=victim.id, availability=Availability.DRAIN))
    _, manager = kill_leader(cluster)
    leader.start()

    def moved() -> bool:
        tasks = manager.running_tasks(JOB)
        return len(tasks) == 8 and all(task.node != victim.name for task in tasks) and job(manager).converged

    cluster.eventually(moved, "the node is drained")


def test_restart_delay_is_preserved_across_leader_failover(cluster: Cluster) -> None:
    text = workers(replicas=2).replace("{delay: 100ms}", "{delay: 4s}")
    deploy(cluster, text)
    leader = cluster.leader()
    victim = next(task for task in leader.running_tasks(JOB) if task.node != leader.name)
    cluster.eventually(
        lambda: "release" in leader.cli("service", "logs", victim.id).out, "the task has installed its signal handlers"
    )
    killed = time.monotonic()
    cluster.named(victim.node).host_of.run("kill", "-USR1", str(victim.pid))
    cluster.eventually(lambda: victim.id not in pids(leader.running_tasks(JOB)), "the task's exit is recorded")
    _, manager = kill_leader(cluster)

    def replaced() -> bool:
        with manager.client() as client:
            tasks = client.call(TASKS, ListRequest(service=JOB, history=False)).items
        return any(task.slot == victim.slot and task.id != victim.id and task.state == "running" for task in tasks)

    cluster.eventually(replaced, "the task is replaced", 30)
    assert time.monotonic() - killed > 3.5
