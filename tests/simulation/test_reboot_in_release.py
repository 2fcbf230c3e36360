"""Real agents and managers: a reboot in the middle of a release starts the version that served, and the release goes on."""

import asyncio

import pytest

from stackd.base.time import SECOND
from stackd.engine.state.values import RolloutState
from stackd.spec.stack import (
    ContainerSpec,
    FailureAction,
    Mount,
    MountType,
    ServiceSettings,
    ServiceSpec,
    StackSpec,
    TaskSpec,
    UpdateConfig,
    UpdateOrder,
)
from tests.support.simulator.cluster import SimulatedCluster
from tests.support.simulator.loop import run

OLD = "web:1"
SLOW = "web:starts-in-120s"
DATA = (Mount(type=MountType.VOLUME, source="shop_data", target="/data"),)


def running(cluster):
    return sorted(container.image for container in cluster.nodes[0].host.containers.values() if container.running)


def play(story, seed=1, *, new=SLOW, replicas=1, mounts=(), **update):
    """Tell a story that begins with a reboot, 20 seconds into a release."""
    settings = ServiceSettings(replicas=replicas, update=UpdateConfig(**{"order": UpdateOrder.START_FIRST} | update))

    def shop(image):
        task = TaskSpec(container=ContainerSpec(image=image, mounts=mounts))
        return StackSpec(name="shop", services=(ServiceSpec(name="web", task=task, settings=settings),))

    async def main():
        async with SimulatedCluster(seed, nodes=1).running() as cluster:
            (node,) = cluster.nodes
            await cluster.wait_for_nodes()
            await cluster.deploy(shop(OLD))
            await asyncio.sleep(150)
            await cluster.deploy(shop(new))
            await asyncio.sleep(20)
            assert new in running(cluster)
            await cluster.kill_agent(node)
            await cluster.kill_manager()
            node.reboot(is_noticed=True)
            await cluster.start_manager()
            cluster.start_agent(node)
            await asyncio.sleep(40)
            await story(cluster)

    run(main())


def state_of(cluster):
    return cluster.view.rollouts.get(cluster.view.service_named("shop_web").id).state


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(
    ("replicas", "action"), [(1, FailureAction.PAUSE), (1, FailureAction.CONTINUE), (2, FailureAction.ROLLBACK)]
)
def test_old_version_serves_again_until_the_new_one_is_ready(seed, replicas, action):
    async def story(cluster):
        assert running(cluster) == [*[OLD] * replicas, SLOW]
        await cluster.wait_converged()
        assert running(cluster) == [SLOW] * replicas
        assert state_of(cluster) is RolloutState.COMPLETED

    play(story, seed, replicas=replicas, failure_action=action)


@pytest.mark.parametrize("seed", range(6))
def test_old_version_returns_beside_a_new_one_that_was_ready_but_unproven(seed):
    async def story(cluster):
        assert running(cluster) == [OLD, "web:2"]
        await cluster.wait_converged()
        assert running(cluster) == ["web:2"]

    play(story, seed, new="web:2", monitor_ns=100 * SECOND)


def test_release_that_hangs_fails_at_its_deadline_while_the_old_version_serves():
    async def story(cluster):
        await asyncio.sleep(120)
        assert (running(cluster), state_of(cluster)) == ([OLD], RolloutState.PAUSED)

    play(story, new="web:starts-in-9000s", progress_deadline_ns=120 * SECOND)


@pytest.mark.parametrize("order", UpdateOrder)
def test_old_version_stays_off_data_that_the_new_one_has_opened(order):
    async def story(cluster):
        assert running(cluster) == [SLOW]

    play(story, mounts=DATA, order=order)
