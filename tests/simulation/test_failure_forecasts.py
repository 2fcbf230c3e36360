"""The forecasts of a crash and of a lost node match what then happens in the simulator."""

from __future__ import annotations

import asyncio
import random

import pytest

from stackd.engine.admit.inputs import ApplyStacks
from stackd.engine.failure_forecast import working_tasks
from stackd.engine.state.values import SYSTEM, Owner
from stackd.manager.deploy.plan import PlanOptions, make_plan
from stackd.manager.deploy.plan_failures import node_loss
from stackd.manager.deploy.staging import prepare
from stackd.spec.stack import FailureAction, Placement, UpdateOrder
from tests.support.simulator.cluster import SimulatedCluster
from tests.support.simulator.loop import run
from tests.support.simulator.stacks import a_service, a_stack

CRASHING = "img:exits-1-after-1s"


def plan_of(cluster, stack):
    store, prepared = cluster.leader.writer.store, prepare([(stack, Owner())], cluster.key)
    command = ApplyStacks(label="next", stacks=prepared.manifests, principal=SYSTEM)
    return make_plan(store.freeze().view, store.fork(), prepared, command, asked=PlanOptions(failures=True))


@pytest.mark.parametrize("seed", range(6))
def test_crash_forecast_matches_a_crashing_release(seed: int) -> None:
    chance = random.Random(seed)
    settings = {
        "replicas": chance.randint(1, 4),
        "parallelism": chance.randint(1, 2),
        "delay_seconds": 3.0,  # without a delay, the result depends on the timing of the nodes
        "order": chance.choice(list(UpdateOrder)),
        "failure_action": list(FailureAction)[seed % 3],
    }

    async def story() -> None:
        async with SimulatedCluster(seed).running() as cluster:
            await cluster.deploy(a_stack("shop", a_service(**settings)))
            await cluster.wait_converged()
            release = a_stack("shop", a_service(image=CRASHING, **settings))
            (planned,) = plan_of(cluster, release).services
            await cluster.deploy(release)
            await asyncio.sleep(40)
            view = cluster.view
            crashing = [row.digest for row in view.specs.values() if row.spec.container.image == CRASHING]
            left = working_tasks(view, view.service_named("shop_web").id, crashing=crashing)
            assert planned.if_crashes.partition(" tasks")[0] == (f"{left} of {planned.wanted}" if left < planned.wanted else "")

    run(story())


@pytest.mark.parametrize("seed", range(4))
def test_node_loss_forecast_matches_a_lost_node(seed: int) -> None:
    chance = random.Random(seed)
    placements = (Placement(), Placement(max_per_node=1), Placement(constraints=("node.hostname==host-3",)))
    services = [a_service(f"s{n}", replicas=chance.randint(2, 3), placement=one) for n, one in enumerate(placements)]

    async def story() -> None:
        async with SimulatedCluster(seed).running() as cluster:
            await cluster.wait_for_nodes()
            warnings = plan_of(cluster, a_stack("shop", *services)).warnings
            assert any("if host-3 is lost, shop_s2 runs 0 of" in one.message for one in warnings)
            await cluster.deploy(a_stack("shop", *services))
            await cluster.wait_converged()
            node = cluster.nodes[1 + seed % 2]
            loss = node_loss(cluster.leader.writer.store.fork(), node.id)
            await cluster.kill_agent(node)
            await asyncio.sleep(90)
            running = {row: working_tasks(cluster.view, row.id) for row in cluster.view.services.values()}
            short = {row.name: count for row, count in running.items() if count < row.settings.replicas}
            assert {one.service: one.running for one in loss.services} == short

    run(story())
