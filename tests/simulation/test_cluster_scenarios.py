"""End-to-end scenarios on a simulated cluster: user actions, faults and their expected results."""

from __future__ import annotations

import asyncio

import pytest

from stackd.engine.admit.inputs import Applied, RemoveStack, RollbackService, ScaleService, UpdateNode
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM, Availability, NodeState, RolloutState
from stackd.spec.stack import FailureAction, UpdateOrder
from tests.simulation.cluster_scenarios_support import host_of, now, play, rollout, running, until
from tests.support.simulator.cluster import SimulatedCluster
from tests.support.simulator.stacks import a_service, a_stack


def images(cluster: SimulatedCluster, name: str) -> set[str]:
    return {cluster.view.specs.get(task.spec).spec.container.image for task in running(cluster, name)}  # type: ignore[union-attr]


def containers(cluster: SimulatedCluster) -> int:
    return sum(len(node.host.containers) for node in cluster.nodes)


class MinRunningTasks:
    """Context manager that tracks the minimum number of running tasks of a service."""

    def __init__(self, cluster: SimulatedCluster, name: str) -> None:
        self.value = 10**6
        self._cluster = cluster
        self._name = name

    async def __aenter__(self) -> MinRunningTasks:
        self._watching = asyncio.create_task(self._watch())
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        self._watching.cancel()

    async def _watch(self) -> None:
        while True:
            self.value = min(self.value, len(running(self._cluster, self._name)))
            await asyncio.sleep(0.01)


def test_deploy_spreads_replicas_evenly_and_runs_global_services_on_every_node() -> None:
    async def scenario(cluster: SimulatedCluster) -> None:
        stack = a_stack("shop", a_service(replicas=5), a_service("agent", everywhere=True))
        reply = await cluster.deploy(stack)
        assert isinstance(reply, Applied)
        assert reply.changed
        await cluster.wait_converged()
        assert [task.slot for task in running(cluster, "shop_web")] == [1, 2, 3, 4, 5]
        assert {task.node_id for task in running(cluster, "shop_agent")} == {node.id for node in cluster.nodes}
        spread = [sum(task.node_id == node.id for task in running(cluster, "shop_web")) for node in cluster.nodes]
        assert max(spread) - min(spread) <= 1

    play(scenario)


def test_redeploying_an_unchanged_stack_writes_nothing() -> None:
    async def scenario(cluster: SimulatedCluster) -> None:
        stack = a_stack("shop", a_service(replicas=2))
        await cluster.deploy(stack)
        await cluster.wait_converged()
        before = cluster.log.last_index
        reply = await cluster.deploy(stack, label="again")
        assert isinstance(reply, Applied)
        assert not reply.changed
        await asyncio.sleep(3600)
        assert cluster.log.last_index == before, "an idle cluster writes nothing"

    play(scenario)


def test_rolling_update_replaces_one_slot_at_a_time() -> None:
    async def scenario(cluster: SimulatedCluster) -> None:
        await cluster.deploy(a_stack("shop", a_service(replicas=4)))
        await cluster.wait_converged()
        async with MinRunningTasks(cluster, "shop_web") as lowest:
            await cluster.deploy(a_stack("shop", a_service(image="img:v2", replicas=4)))
            await cluster.wait_converged()
        assert images(cluster, "shop_web") == {"img:v2"}
        assert lowest.value == 3
        assert rollout(cluster, "shop_web") == RolloutState.COMPLETED

    play(scenario)


def test_start_first_update_never_drops_below_the_replica_count() -> None:
    async def scenario(cluster: SimulatedCluster) -> None:
        await cluster.deploy(a_stack("shop", a_service(replicas=3, order=UpdateOrder.START_FIRST)))
        await cluster.wait_converged()
        async with MinRunningTasks(cluster, "shop_web") as lowest:
            await cluster.deploy(a_stack("shop", a_service(image="img:v2", replicas=3, order=UpdateOrder.START_FIRST)))
            await cluster.wait_converged()
        assert lowest.value == 3
        assert images(cluster, "shop_web") == {"img:v2"}

    play(scenario)


def test_an_unknown_image_pauses_the_update_without_any_downtime() -> None:
    async def scenario(cluster: SimulatedCluster) -> None:
        await cluster.deploy(a_stack("shop", a_service(replicas=3)))
        await cluster.wait_converged()
        async with MinRunningTasks(cluster, "shop_web") as lowest:
            await cluster.deploy(a_stack("shop", a_service(image="img:missing", replicas=3)))
            await until(lambda: rollout(cluster, "shop_web") == RolloutState.PAUSED)
            await asyncio.sleep(600)
        assert lowest.value == 3
        assert images(cluster, "shop_web") == {"img:v1"}

    play(scenario)


def test_crashing_image_pauses_the_update_until_a_good_image_is_deployed() -> None:
    async def scenario(cluster: SimulatedCluster) -> None:
        await cluster.deploy(a_stack("shop", a_service(replicas=3)))
        await cluster.wait_converged()
        await cluster.deploy(a_stack("shop", a_service(image="img:exits-1-after-2s", replicas=3)))
        await until(lambda: rollout(cluster, "shop_web") == RolloutState.PAUSED)
        assert len(running(cluster, "shop_web")) >= 2
        await cluster.deploy(a_stack("shop", a_service(image="img:v3", replicas=3)))
        await cluster.wait_converged()
        assert images(cluster, "shop_web") == {"img:v3"}

    play(scenario)


@pytest.mark.parametrize("bad", ["img:missing", "img:fails-at-start", "img:exits-1-after-2s"])
def test_a_failed_update_rolls_back_to_the_previous_spec(bad: str) -> None:
    async def scenario(cluster: SimulatedCluster) -> None:
        await cluster.deploy(a_stack("shop", a_service(replicas=3)))
        await cluster.wait_converged()
        await cluster.deploy(a_stack("shop", a_service(image=bad, replicas=3, failure_action=FailureAction.ROLLBACK)))
        await until(lambda: rollout(cluster, "shop_web") == RolloutState.ROLLBACK_COMPLETED)
        await cluster.wait_converged()
        assert images(cluster, "shop_web") == {"img:v1"}
        assert len(running(cluster, "shop_web")) == 3

    play(scenario)


def test_manual_rollback_restores_the_previous_image() -> None:
    async def scenario(cluster: SimulatedCluster) -> None:
        for image in ("img:v1", "img:v2"):
            await cluster.deploy(a_stack("shop", a_service(image=image, replicas=2)))
            await cluster.wait_converged()
        await cluster.submit(RollbackService(name="shop_web", principal=SYSTEM))
        await cluster.wait_converged()
        assert images(cluster, "shop_web") == {"img:v1"}

    play(scenario)


def test_scaling_does_not_replace_the_remaining_tasks() -> None:
    async def scenario(cluster: SimulatedCluster) -> None:
        await cluster.deploy(a_stack("shop", a_service(replicas=5)))
        await cluster.wait_converged()
        before = {task.id for task in running(cluster, "shop_web")}
        for replicas in (3, 5):
            await cluster.submit(ScaleService(name="shop_web", replicas=replicas, principal=SYSTEM))
            await cluster.wait_converged()
            assert len(running(cluster, "shop_web")) == replicas
        assert [task.slot for task in running(cluster, "shop_web")] == [1, 2, 3, 4, 5]
        assert len(before & {task.id for task in running(cluster, "shop_web")}) == 3

    play(scenario)


def test_removing_a_stack_deletes_its_tasks_containers_and_agent_state() -> None:
    async def scenario(cluster: SimulatedCluster) -> None:
        await cluster.deploy(a_stack("shop", a_service(replicas=4, image="img:stops-in-8s")))
        await cluster.wait_converged()
        await cluster.submit(RemoveStack(name="shop", principal=SYSTEM))
        await until(lambda: not len(cluster.view.services) and not len(cluster.view.tasks))
        await until(lambda: containers(cluster) == 0)
        assert not len(cluster.view.stacks)
        assert all(not node.host.states.load() for node in cluster.nodes)

    play(scenario)


def test_a_crashed_task_is_replaced_in_its_slot() -> None:
    async def scenario(cluster: SimulatedCluster) -> None:
        await cluster.deploy(a_stack("shop", a_service(replicas=2, restart_seconds=1)))
        await cluster.wait_converged()
        victim = running(cluster, "shop_web")[0]
        host = host_of(cluster, victim).host
        host.end(host.containers[victim.id], 1)
        began = now()
        await until(lambda: len(running(cluster, "shop_web")) == 1)
        await until(lambda: len(running(cluster, "shop_web")) == 2)
        assert now() - began < 3
        assert running(cluster, "shop_web")[0].id != victim.id
        assert cluster.view.status_of(victim.id).exit_code == 1

    play(scenario)


def test_tasks_keep_running_through_a_brief_agent_outage() -> None:
    async def scenario(cluster: SimulatedCluster) -> None:
        await cluster.deploy(a_stack("shop", a_service(replicas=3)))
        await cluster.wait_converged()
        before = [task.id for task in running(cluster, "shop_web")]
        await cluster.kill_agent(cluster.nodes[0])
        await asyncio.sleep(5)
        cluster.start_agent(cluster.nodes[0])
        await cluster.wait_converged()
        assert [task.id for task in running(cluster, "shop_web")] == before

    play(scenario)


def test_single_node_restart_keeps_running_tasks_and_records_missed_exits() -> None:
    async def scenario(cluster: SimulatedCluster) -> None:
        (node,) = cluster.nodes
        await cluster.deploy(
            a_stack("shop", a_service(replicas=3), a_service("job", image="img:exits-4-after-20s", restart_seconds=60))
        )
        await until(lambda: len(running(cluster, "shop_web")) == 3 and len(running(cluster, "shop_job")) == 1)
        before = [task.id for task in running(cluster, "shop_web")]
        (job,) = running(cluster, "shop_job")
        await cluster.kill_agent(node)
        await cluster.kill_manager()
        await asyncio.sleep(60)
        await cluster.start_manager()
        cluster.start_agent(node)
        await until(lambda: cluster.view.status_of(job.id).state == TaskState.FAILED)
        assert cluster.view.status_of(job.id).exit_code == 4
        assert [task.id for task in running(cluster, "shop_web")] == before

    play(scenario, nodes=1)


def test_manager_killed_during_an_update_finishes_it_after_restart() -> None:
    async def scenario(cluster: SimulatedCluster) -> None:
        await cluster.deploy(a_stack("shop", a_service(replicas=6)))
        await cluster.wait_converged()
        await cluster.deploy(a_stack("shop", a_service(image="img:v2", replicas=6)))
        await until(lambda: images(cluster, "shop_web") == {"img:v1", "img:v2"})
        await cluster.kill_manager()
        await asyncio.sleep(30)
        await cluster.start_manager()
        await cluster.wait_converged()
        assert images(cluster, "shop_web") == {"img:v2"}

    play(scenario)


def test_lost_node_has_its_tasks_rescheduled_and_stops_them_when_it_returns() -> None:
    async def scenario(cluster: SimulatedCluster) -> None:
        await cluster.deploy(a_stack("shop", a_service(replicas=3)))
        await cluster.wait_converged()
        lost = cluster.nodes[0]
        lost.reachable = False
        assert lost.wire is not None
        lost.wire.cut()
        await until(lambda: cluster.view.node_statuses.get(lost.id).state == NodeState.DOWN)  # type: ignore[union-attr]
        await until(lambda: sum(task.node_id != lost.id for task in running(cluster, "shop_web")) == 3)
        assert any(one.running for one in lost.host.containers.values()), "an agent cut off keeps its tasks running"
        lost.reachable = True
        await cluster.wait_converged()
        assert not any(one.running for one in lost.host.containers.values())

    play(scenario)


def test_draining_a_node_moves_all_its_tasks_to_other_nodes() -> None:
    async def scenario(cluster: SimulatedCluster) -> None:
        await cluster.deploy(a_stack("shop", a_service(replicas=6)))
        await cluster.wait_converged()
        drained = cluster.nodes[1].id
        await cluster.submit(UpdateNode(id=drained, availability=Availability.DRAIN, principal=SYSTEM))
        await cluster.wait_converged()
        assert len(running(cluster, "shop_web")) == 6
        assert all(task.node_id != drained for task in running(cluster, "shop_web"))

    play(scenario)


def test_docker_engine_outage_on_all_nodes_replaces_no_tasks() -> None:
    async def scenario(cluster: SimulatedCluster) -> None:
        await cluster.deploy(a_stack("shop", a_service(replicas=3)))
        await cluster.wait_converged()
        before = [task.id for task in running(cluster, "shop_web")]
        for node in cluster.nodes:
            node.host.engine_up = False
        await asyncio.sleep(120)
        for node in cluster.nodes:
            node.host.engine_up = True
        await cluster.wait_converged()
        assert [task.id for task in running(cluster, "shop_web")] == before

    play(scenario)


def test_full_raft_log_blocks_a_deploy_until_space_is_available() -> None:
    async def scenario(cluster: SimulatedCluster) -> None:
        await cluster.deploy(a_stack("shop", a_service(replicas=2)))
        await cluster.wait_converged()
        before = cluster.view.version
        cluster.log.set_full("manager-1", True)
        deploying = asyncio.create_task(cluster.deploy(a_stack("shop", a_service(image="img:v2", replicas=2))))
        await asyncio.sleep(30)
        assert cluster.view.version == before
        assert images(cluster, "shop_web") == {"img:v1"}
        cluster.log.set_full("manager-1", False)
        await deploying
        await cluster.wait_converged()
        assert images(cluster, "shop_web") == {"img:v2"}

    play(scenario)


def test_secrets_and_configs_reach_tasks_after_agent_and_manager_restarts() -> None:
    async def scenario(cluster: SimulatedCluster) -> None:
        async def shop(content: bytes) -> None:
            web = a_service(replicas=3, config=content, secret="key")
            await cluster.deploy(a_stack("shop", web, config=content, secrets={"key": b"hunter2"}))

        await shop(b"one")
        await cluster.wait_converged()
        for node in cluster.nodes:
            await cluster.kill_agent(node)
            cluster.start_agent(node)
        await cluster.kill_manager()
        await cluster.start_manager()
        await shop(b"two")
        await cluster.wait_converged()
        assert len(running(cluster, "shop_web")) == 3
        assert b"hunter2" not in b"".join(entry.data for entry in cluster.log.entries)

    play(scenario)


def test_one_simulated_hour_produces_the_same_events_for_the_same_seed() -> None:
    def history() -> list[str]:
        events: list[str] = []

        async def scenario(cluster: SimulatedCluster) -> None:
            await cluster.deploy(a_stack("shop", a_service(replicas=5, image="img:exits-1-after-600s")))
            await asyncio.sleep(3600)
            for event in cluster.view.events_after(0):
                events.extend([f"{event.at} {event.kind} {event.subject}"] * event.count)

        play(scenario, seed=7)
        return events

    first = history()
    assert len(first) > 20
    assert first == history()
