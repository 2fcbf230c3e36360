"""Real agents and managers on simulated disks: no task starts on a disk that contradicts the record, or on a second host."""

import asyncio
import copy

import pytest

from stackd.engine.admit.inputs import ReleaseVolume, RemoveVolume, ReportBackup
from stackd.engine.state.status import VolumeBackup
from stackd.engine.state.values import SYSTEM
from stackd.engine.state.values.data_identity import DataIdentity
from stackd.spec.stack import (
    ContainerSpec,
    Mount,
    MountType,
    ServiceMode,
    ServiceSettings,
    ServiceSpec,
    StackSpec,
    TaskSpec,
    WhenLost,
)
from tests.simulation.data_identity_support import problems, restart, running
from tests.support.simulator.cluster import SimulatedCluster
from tests.support.simulator.host import FakeHost, FakeVolume
from tests.support.simulator.loop import run
from tests.support.simulator.node import SimulatedNode

NAME = "shop_data"
DATABASE = TaskSpec(container=ContainerSpec(image="db:1", mounts=(Mount(type=MountType.VOLUME, source=NAME, target="/data"),)))


def play(story, nodes=1, **settings):
    async def main():
        async with SimulatedCluster(1, nodes=nodes).running() as cluster:
            await cluster.wait_for_nodes()
            service = ServiceSpec(name="db", task=DATABASE, settings=ServiceSettings(**settings))
            await cluster.deploy(StackSpec(name="shop", services=(service,)))
            await asyncio.sleep(10)
            home = next(node for node in cluster.nodes if running(node))
            home.host.volumes[NAME].rows = (1,)
            await story(cluster, home)

    run(main())


@pytest.mark.parametrize("is_recreated", [False, True])
@pytest.mark.parametrize("command", ["release", "rm"])
def test_task_waits_for_its_deleted_volume_until_a_user_lets_it_start_empty(command, is_recreated):
    async def story(cluster, home):
        lost = home.host.volumes.pop(NAME)
        home.host.volumes |= {NAME: FakeVolume()} if is_recreated else {}
        await restart(home)
        assert not running(home)
        assert [one.what for one in problems(cluster)] == ["volume shop_data on host-1 is missing from the disk"]
        rm = RemoveVolume(name=NAME, node=home.id, principal=SYSTEM)
        await cluster.submit(rm if command == "rm" else ReleaseVolume(name=NAME, principal=SYSTEM))
        await asyncio.sleep(30)
        assert (len(running(home)), problems(cluster)) == (1, [])
        assert home.host.volumes[NAME].mark.lineage != lost.mark.lineage

    play(story)


def test_task_starts_by_itself_when_its_volume_is_back():
    async def story(cluster, home):
        unmounted = home.host.volumes.pop(NAME)
        await restart(home)
        home.host.volumes[NAME] = unmounted
        await asyncio.sleep(30)
        assert (len(running(home)), problems(cluster)) == (1, [])

    play(story)


@pytest.mark.parametrize("mode", [ServiceMode.REPLICATED, ServiceMode.GLOBAL])
def test_when_lost_empty_also_covers_a_deleted_volume(mode):
    async def story(cluster, home):
        del home.host.volumes[NAME]
        await restart(home)
        assert (len(running(home)), problems(cluster)) == (1, [])

    play(story, when_lost=WhenLost.EMPTY, mode=mode)


@pytest.mark.parametrize(("is_other", "text"), [(False, "is older than"), (True, "holds other data")])
def test_one_replica_waits_on_a_reset_or_swapped_disk_until_a_user_accepts_it(is_other, text):
    async def story(cluster, home):
        earlier = copy.copy(home.host.volumes[NAME])
        backup = VolumeBackup(target="nas", snapshot="a")
        await cluster.submit(ReportBackup(name=NAME, node=home.id, backup=backup, principal=SYSTEM))
        await asyncio.sleep(1)
        home.host.volumes[NAME] = FakeVolume((9,), DataIdentity(lineage="other")) if is_other else earlier
        await restart(home)
        (problem,) = problems(cluster)
        assert text in problem.what
        assert f"`stackd volume abandon shop_data --to {home.host.hostname}`" in problem.next
        assert not running(home)
        await cluster.submit(ReleaseVolume(name=NAME, to=home.id, principal=SYSTEM))
        await asyncio.sleep(30)
        assert ([len(running(node)) for node in cluster.nodes], problems(cluster)) == ([1, 1], [])

    play(story, nodes=2, replicas=2)


def second_host(cluster, node):
    """Boot a copy of a node's disk on another machine."""
    host = FakeHost("clone", cluster.make_rng("clone"))
    host.volumes, host.states = copy.deepcopy((node.host.volumes, node.host.states))
    clone = SimulatedNode(node.id, host, node.managers, cluster.make_rng("clone/agent"), node.latency)
    clone.clock.boots = 100
    cluster.start_agent(clone)
    return clone


def test_clone_of_a_node_gets_no_tasks_even_while_the_original_and_the_manager_restart():
    async def story(cluster, home):
        clone = second_host(cluster, home)
        await asyncio.sleep(20)
        assert [one.kind for one in problems(cluster)] == ["duplicate-node"]
        assert home.host.starts.total() == 1
        await cluster.kill_agent(home)
        await cluster.kill_manager()
        await cluster.start_manager()
        await asyncio.sleep(90)
        home.reboot()
        cluster.start_agent(home)
        await asyncio.sleep(30)
        await cluster.kill_agent(clone)
        await asyncio.sleep(40)
        assert (len(running(home)), clone.host.starts.total(), problems(cluster)) == (1, 0, [])

    play(story)


def test_disk_that_is_moved_to_another_machine_needs_no_command():
    async def story(cluster, home):
        await cluster.kill_agent(home)
        home.reboot()
        successor = second_host(cluster, home)
        await asyncio.sleep(30)
        assert (len(running(successor)), problems(cluster)) == (1, [])
        await cluster.kill_agent(successor)

    play(story)
