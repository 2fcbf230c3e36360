"""The nodes of a rolling update pull its image while the first batch is being proven."""

from __future__ import annotations

import pytest

from stackd.engine.state.values import RolloutState
from stackd.manager.dispatcher import image_prefetch
from stackd.manager.dispatcher.standby_images import StandbyImages
from stackd.spec.stack import UpdateOrder
from tests.simulation.cluster_scenarios_support import now, rollout, until
from tests.support.simulator.cluster import SimulatedCluster
from tests.support.simulator.loop import run
from tests.support.simulator.mirror_history import MirrorHistory
from tests.support.simulator.stacks import a_service, a_stack

SLOW = "img:pulls-in-60s"


def release(order, nodes, meanwhile=None):
    """Update one replica on each node to SLOW. Return the duration, and the times at which the pulls ahead ended."""

    async def scenario():
        cluster = SimulatedCluster(1, nodes=nodes)
        (manager,) = cluster.managers
        manager.controllers = lambda writer, _: [image_prefetch.ImagePrefetcher(writer, manager.session).controller]
        async with cluster.running():
            for image in ("img:v1", SLOW):
                await cluster.wait_converged()
                began = now()
                await cluster.deploy(a_stack("shop", a_service(image=image, replicas=nodes, order=order, monitor_seconds=1)))
            if meanwhile is not None:
                await until(lambda: any(node.host.prefetched for node in cluster.nodes))
                await meanwhile(cluster)
            await cluster.wait_converged()
            assert rollout(cluster, "shop_web") is RolloutState.COMPLETED
            return now() - began, sorted(at for node in cluster.nodes for at in node.host.prefetched.values())

    return run(scenario())


@pytest.mark.parametrize("order", UpdateOrder)
def test_release_on_ten_nodes_waits_for_two_pulls(order):
    seconds, _ = release(order, 10)
    assert 2 * 60 < seconds < 2.5 * 60


def test_further_nodes_pull_when_earlier_ones_are_done(monkeypatch):
    monkeypatch.setattr(image_prefetch, "PULLS_MAX", 2)
    _, ends = release(UpdateOrder.STOP_FIRST, 8)
    assert ends[1] - ends[0] < 1
    assert ends[2] - ends[1] >= 60


def test_release_completes_although_the_leader_restarts_during_the_pulls():
    async def restart(cluster):
        await cluster.kill_manager()
        await cluster.start_manager()

    seconds, _ = release(UpdateOrder.STOP_FIRST, 6, restart)
    assert seconds < 2.5 * 60


def test_the_node_with_a_second_copy_pulls_each_image_before_it_needs_it():
    history = MirrorHistory(2, changes=0, faults=0)
    for manager in history.cluster.managers:
        manager.controllers = lambda writer, _, manager=manager: [StandbyImages(writer, manager.session).controller]
    run(history.run(), grain=0.25)
    assert sorted(len(node.host.prefetched) for node in history.cluster.nodes) == [0, 0, 2]
