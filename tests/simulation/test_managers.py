"""Simulated clusters with several managers: leader changes don't affect the outcome."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from stackd.base.time import HOUR, SECOND, Duration
from stackd.engine.admit.inputs import Applied, RemoveStack, ScaleService
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM, NodeState
from stackd.raft.consensus import NotLeader
from tests.support.simulator.cluster import SimulatedCluster
from tests.support.simulator.loop import run
from tests.support.simulator.stacks import a_service, a_stack


def running_tasks(cluster: SimulatedCluster) -> list[tuple[int, str]]:
    """Return the slot and image of every running task."""
    view = cluster.view
    running = [task for task in view.tasks.values() if view.status_of(task.id).state is TaskState.RUNNING]
    return sorted((task.slot, row.spec.container.image) for task in running if (row := view.specs.get(task.spec)))


async def updated(seed: int, kill_after: float | None) -> list[tuple[int, str]]:
    """Run an update, kill the leader after `kill_after` seconds unless it is None, and return the running tasks."""
    async with SimulatedCluster(seed, managers=3).running() as cluster:
        await cluster.deploy(a_stack("shop", a_service(replicas=5)))
        await cluster.wait_converged()
        await cluster.deploy(a_stack("shop", a_service(image="img:v2", replicas=4)))
        if kill_after is not None:
            await asyncio.sleep(kill_after)
            await cluster.kill_manager()
        await cluster.wait_converged()
        return running_tasks(cluster)


def test_update_result_is_the_same_whenever_the_leader_is_killed() -> None:
    expected = run(updated(1, None))
    assert expected == [(slot, "img:v2") for slot in range(1, 5)]
    for hundredths in range(0, 300, 20):
        assert run(updated(1, hundredths / 100)) == expected


def test_follower_and_partitioned_leader_do_not_change_the_cluster_state() -> None:
    async def scenario() -> None:
        async with SimulatedCluster(1, managers=3).running() as cluster:
            await cluster.deploy(a_stack("shop", a_service(image="img:exits-1-after-2s", replicas=3)))
            follower = next(manager for manager in cluster.managers if not manager.leads)
            with pytest.raises(NotLeader):
                await follower.writer.submit(ScaleService(name="shop_web", replicas=5, principal=SYSTEM))
            former = cluster.leader
            cluster.log.partition(former.name)
            await asyncio.sleep(2)
            assert cluster.leader is not former
            before = former.writer.view.index
            await asyncio.sleep(60)
            assert former.writer.view.index == before, "no entry is committed without a quorum"
            assert cluster.view.index > before
            cluster.log.heal_partition(former.name)
            async with asyncio.timeout(1):
                while former.writer.view.index != cluster.view.index:
                    await asyncio.sleep(0.01)

    run(scenario())


def test_leader_changes_do_not_mark_nodes_as_down() -> None:
    async def scenario() -> None:
        async with SimulatedCluster(1, nodes=5, managers=3).running() as cluster:
            for _ in range(4):
                cluster.depose_manager()
                await asyncio.sleep(40)
            kinds = [event.kind for event in cluster.view.events_after(0)]
            assert f"node.{NodeState.DOWN}" not in kinds

    run(scenario())


def test_tasks_are_unaffected_by_ten_minutes_without_managers() -> None:
    async def scenario() -> None:
        async with SimulatedCluster(1, managers=3).running() as cluster:
            await cluster.deploy(a_stack("shop", a_service(replicas=4)))
            await cluster.wait_converged()
            tasks = {task.id for task in cluster.view.tasks.values()}
            for manager in cluster.managers:
                await cluster.kill_manager(manager)
            await asyncio.sleep(600)
            assert sum(one.running for node in cluster.nodes for one in node.host.containers.values()) == 4
            for manager in cluster.managers:
                await cluster.start_manager(manager)
            await cluster.wait_converged()
            await asyncio.sleep(60)
            assert {task.id for task in cluster.view.tasks.values()} == tasks

    run(scenario())


async def cluster_time_rate(cluster: SimulatedCluster, meanwhile: Callable[[], Awaitable[None]]) -> float:
    """Return the ratio of elapsed cluster time to real time, during `meanwhile` and ten seconds after it."""
    await cluster.deploy(a_stack("shop", a_service(replicas=1)))
    before, began = cluster.view.now, asyncio.get_running_loop().time()
    await asyncio.sleep(1)  # let the followers apply the entry
    await meanwhile()
    await asyncio.sleep(10)
    await cluster.deploy(a_stack("shop", a_service(replicas=2)))
    return (cluster.view.now - before) / SECOND / (asyncio.get_running_loop().time() - began)


@pytest.mark.parametrize("drift", [HOUR, Duration(-HOUR)])
def test_new_leader_with_a_skewed_clock_continues_the_timestamps_of_the_previous_leader(drift: Duration) -> None:
    async def scenario() -> None:
        async with SimulatedCluster(1, managers=3).running() as cluster:
            for manager in cluster.managers:
                manager.clock.drift = Duration(0) if manager.leads else drift
            assert 0.49 <= await cluster_time_rate(cluster, cluster.kill_manager) <= 1.51

    run(scenario())


def test_manager_restarted_with_its_clock_ahead_continues_from_the_last_stored_timestamp() -> None:
    async def scenario() -> None:
        async with SimulatedCluster(1, managers=3).running() as cluster:
            restarted = next(manager for manager in cluster.managers if not manager.leads)

            async def restart_and_lead() -> None:
                await cluster.kill_manager(restarted)
                restarted.clock.drift = HOUR
                await cluster.start_manager(restarted)
                await cluster.deploy(a_stack("shop", a_service(replicas=3)))
                await asyncio.sleep(1)
                cluster.log.depose(restarted.name)

            assert 0.9 <= await cluster_time_rate(cluster, restart_and_lead) <= 1.51
            assert restarted.leads

    run(scenario())


def test_cluster_timestamps_catch_up_with_the_clock_at_once_after_all_managers_were_down() -> None:
    async def scenario() -> None:
        async with SimulatedCluster(1, managers=3).running() as cluster:
            await cluster.wait_converged()
            for manager in cluster.managers:
                await cluster.kill_manager(manager)
            await asyncio.sleep(HOUR / SECOND)
            for manager in cluster.managers:
                await cluster.start_manager(manager)
            await asyncio.sleep(5)
            assert abs(cluster.view.now - cluster.leader.clock.now()) < 10 * SECOND

    run(scenario())


def test_restarted_agent_removes_the_containers_of_a_stack_removed_while_it_was_down() -> None:
    async def scenario() -> None:
        async with SimulatedCluster(1).running() as cluster:
            await cluster.deploy(a_stack("shop", a_service(replicas=3)))
            await cluster.wait_converged()
            away = cluster.nodes[0]
            await cluster.kill_agent(away)
            await asyncio.sleep(60)
            await cluster.submit(RemoveStack(name="shop", principal=SYSTEM))
            await asyncio.sleep(60)
            assert any(container.running for container in away.host.containers.values())
            cluster.start_agent(away)
            await cluster.wait_converged()
            assert not away.host.containers

    run(scenario())


def test_command_can_be_retried_after_the_leader_is_partitioned() -> None:
    async def scenario() -> None:
        async with SimulatedCluster(1, managers=3).running() as cluster:
            await cluster.deploy(a_stack("shop", a_service(replicas=1)))
            await cluster.wait_converged()
            scale = ScaleService(name="shop_web", replicas=4, principal=SYSTEM)
            asking = asyncio.create_task(cluster.submit(scale))
            await asyncio.sleep(0)
            cluster.log.partition(cluster.leader.name)
            assert isinstance(await asking, Applied)
            await cluster.wait_converged()
            assert len(running_tasks(cluster)) == 4

    run(scenario())
