"""Real agents and managers keep a replica's container through random crashes, kills, reboots and stops."""

import asyncio
import random

import pytest

from stackd.engine.admit.inputs import RemoveStack, SetStopped
from stackd.spec.stack import ContainerSpec, ServiceSettings, ServiceSpec, StackSpec, TaskSpec
from tests.support.builders.engine import TEST_USER
from tests.support.simulator.cluster import SimulatedCluster
from tests.support.simulator.loop import run

WEB = ServiceSpec(
    name="web", task=TaskSpec(container=ContainerSpec(image="app:1")), settings=ServiceSettings(has_compose_restart=True)
)


class History:
    """One node whose program notes each of its starts in its container."""

    def __init__(self, cluster):
        self.cluster = cluster
        (self.node,) = cluster.nodes
        self.found = []
        self.node.host.watchers.append(self._note_start)

    def _note_start(self, host, container):
        self.found.append(len(container.files))
        container.files[f"start-{len(self.found)}"] = ""

    def running(self):
        return [container for container in self.node.host.containers.values() if container.running]

    async def crash(self):
        for container in self.running():
            self.node.host.end(container, 1)

    async def kill_agent(self):
        await self.cluster.kill_agent(self.node)
        self.cluster.start_agent(self.node)

    async def reboot(self):
        await self.cluster.kill_agent(self.node)
        self.node.reboot()
        self.cluster.start_agent(self.node)

    async def kill_manager(self):
        await self.cluster.kill_manager()
        await self.cluster.start_manager()

    async def stop(self):
        await self.cluster.submit(SetStopped(services=("shop_web",), stopped=True, principal=TEST_USER))

    async def start(self):
        await self.cluster.submit(SetStopped(services=("shop_web",), stopped=False, principal=TEST_USER))


def check_history(seed, directory):
    async def main():
        entropy = random.Random(seed)
        cluster = SimulatedCluster(seed, nodes=1)
        cluster.nodes[0].keep_containers(directory)
        async with cluster.running():
            await cluster.wait_for_nodes()
            history = History(cluster)
            await cluster.deploy(StackSpec(name="shop", services=(WEB,)))
            await cluster.wait_converged()
            events = (history.crash, history.kill_agent, history.reboot, history.kill_manager, history.stop, history.start)
            for event in entropy.choices(events, weights=(4, 3, 2, 1, 1, 2), k=20):
                await event()
                await asyncio.sleep(entropy.choice((0.02, 0.1, 0.3, 1, 6, 20)) * entropy.random())
            await history.start()
            await asyncio.sleep(60)
            await cluster.wait_converged()
            assert len(history.running()) == 1
            assert len(history.found) > 1
            assert history.found == list(range(len(history.found))), "each start finds the files of all earlier ones"
            await cluster.submit(RemoveStack(name="shop", principal=TEST_USER))
            await asyncio.sleep(400)
            host = history.node.host
            assert (host.containers, host.kept, host.borrowed) == ({}, {}, {})

    run(main())


@pytest.mark.parametrize("seed", range(5))
def test_every_start_finds_the_files_of_all_earlier_ones(seed, tmp_path):
    check_history(seed, tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(5, 100))
def test_many_more_histories(seed, tmp_path):
    check_history(seed, tmp_path)
