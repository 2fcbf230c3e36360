"""A replica with `restart:` finds its files after any sequence of restarts, also if its leader or its agent dies meanwhile."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from stackd.engine.admit.inputs import ForceUpdate, RemoveStack, RollbackService, SetStopped
from stackd.engine.state.values import SYSTEM
from tests.simulation.cluster_scenarios_support import host_of, running, until
from tests.support.simulator.cluster import SimulatedCluster
from tests.support.simulator.loop import run
from tests.support.simulator.stacks import a_service, a_stack

WEB = "shop_web"


def shop(image="img:v1"):
    web = a_service("web", image)
    return a_stack("shop", replace(web, settings=replace(web.settings, has_compose_restart=True)))


class History:
    def __init__(self, cluster):
        self.cluster = cluster
        self.rng = cluster.make_rng("history")

    async def container(self):
        await until(lambda: bool(running(self.cluster, WEB)))
        await self.cluster.wait_converged()
        (task,) = running(self.cluster, WEB)
        self.node = host_of(self.cluster, task)
        return self.node.host.containers[task.id]

    async def crash(self, container):
        self.node.host.end(container, 1)

    async def reboot(self, _container):
        await self.cluster.kill_agent(self.node)
        self.node.reboot()
        self.cluster.start_agent(self.node)

    async def stop_and_start(self, _container):
        for stopped in (True, False):
            await self.cluster.submit(SetStopped(stopped=stopped, services=(WEB,), principal=SYSTEM))
            await asyncio.sleep(self.rng.choice((0, 0.1, 30)))

    async def restart(self, _container):
        await self.cluster.submit(ForceUpdate(name=WEB, principal=SYSTEM))

    async def release_and_roll_back(self, _container):
        await self.cluster.deploy(shop("img:v2"))
        assert not (await self.container()).files
        await self.cluster.submit(RollbackService(name=WEB, principal=SYSTEM))

    async def disturb(self):
        """Kill the leader or the agent at some moment of the handover."""
        await asyncio.sleep(self.rng.uniform(0, 2))
        if self.rng.random() < 0.5:
            await self.cluster.kill_manager()
            await self.cluster.start_manager()
        else:
            await self.cluster.kill_agent(self.node)
            self.cluster.start_agent(self.node)


@pytest.mark.parametrize("seed", range(4))
def test_files_survive_and_removal_leaves_no_container(seed, tmp_path):
    async def scenario():
        cluster = SimulatedCluster(seed, nodes=3)
        for node in cluster.nodes:
            node.keep_containers(tmp_path / node.id)
        async with cluster.running():
            history = History(cluster)
            await cluster.deploy(shop())
            events = [history.crash, history.reboot, history.stop_and_start, history.restart, history.release_and_roll_back]
            written = {}
            for number, event in enumerate(history.rng.choices(events, k=8)):
                container = await history.container()
                container.files[f"/{number}"] = written[f"/{number}"] = event.__name__
                await event(container)
                await history.disturb()
                await asyncio.sleep(20)
                assert (await history.container()).files == written
            await cluster.submit(RemoveStack(name="shop", principal=SYSTEM))
            await until(lambda: not any(node.host.containers or node.host.kept for node in cluster.nodes))
            assert not cluster.view.replica_containers

    run(scenario())
