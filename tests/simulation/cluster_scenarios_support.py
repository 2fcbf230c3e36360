"""Helpers that `test_cluster_scenarios.py` shares with other tests."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from stackd.engine.state.model import Service, Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import RolloutState
from tests.support.simulator.cluster import SimulatedCluster
from tests.support.simulator.loop import run
from tests.support.simulator.node import SimulatedNode

Scenario = Callable[[SimulatedCluster], Awaitable[None]]


def play(scenario: Scenario, *, nodes: int = 3, seed: int = 1) -> None:
    async def whole() -> None:
        async with SimulatedCluster(seed, nodes=nodes).running() as cluster:
            await scenario(cluster)

    run(whole())


def now() -> float:
    return asyncio.get_running_loop().time()


async def until(predicate: Callable[[], bool], seconds: float = 120.0) -> None:
    async with asyncio.timeout(seconds):
        while not predicate():
            await asyncio.sleep(0.02)


def service(cluster: SimulatedCluster, name: str) -> Service:
    found = cluster.view.service_named(name)
    assert found is not None
    return found


def running(cluster: SimulatedCluster, name: str) -> list[Task]:
    """Return the tasks of a service that are running both in the store and on their hosts."""
    view = cluster.view
    tasks = [task for task in view.tasks_of_service(service(cluster, name).id) if runs(cluster, task)]
    return sorted(tasks, key=lambda task: task.slot)


def runs(cluster: SimulatedCluster, task: Task) -> bool:
    container = host_of(cluster, task).host.containers.get(task.id) if task.node_id else None
    return cluster.view.status_of(task.id).state == TaskState.RUNNING and container is not None and container.running


def host_of(cluster: SimulatedCluster, task: Task) -> SimulatedNode:
    return next(node for node in cluster.nodes if node.id == task.node_id)


def rollout(cluster: SimulatedCluster, name: str) -> RolloutState | None:
    found = cluster.view.rollouts.get(service(cluster, name).id)
    return found.state if found else None
