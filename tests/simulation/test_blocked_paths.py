"""A path between nodes is blocked during a release, while the leader and the agents restart."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from stackd.agent.ingress import IngressNode
from stackd.engine.admit.inputs import UpdateNode
from stackd.engine.state.model import ENTRY_LABEL
from stackd.engine.state.model.outcomes import CauseKind
from stackd.engine.state.nodes.features import CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE
from stackd.engine.state.values import SYSTEM, PathReport
from stackd.spec.stack import FailureAction, NetworkAttachment, NetworkSpec, Placement, Route, UpdateOrder
from tests.simulation.cluster_scenarios_support import play, service, until
from tests.support.simulator.stacks import a_service, a_stack


def shop(image, order, *constraints):
    placement = Placement(constraints=constraints)
    web = a_service("web", image, replicas=2, order=order, failure_action=FailureAction.ROLLBACK, placement=placement)
    task = replace(web.task, networks=(NetworkAttachment(network="shop_front"),))
    web = replace(web, task=task, settings=replace(web.settings, routes=(Route(host="shop.test", port=80),)))
    return replace(a_stack("shop", web), networks=(NetworkSpec(name="shop_front"),))


async def isolate(cluster, isolated):
    """Let one node, or none, receive no probes, and restart the agents, which then report that."""
    for number, node in enumerate(cluster.nodes, 1):
        node.address = f"192.0.2.{number}"
    for node in cluster.nodes:
        silent = tuple(other.address for other in cluster.nodes if node is isolated and other is not node)
        features = tuple(sorted({*node.host.description.features, CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE}))
        report = PathReport(path="overlay", silent=silent)
        node.host.description = replace(node.host.description, features=features, paths=(report,))
        await cluster.kill_agent(node)
        cluster.start_agent(node)
    await asyncio.sleep(5)


def programs(cluster):
    """Return the containers that run on each host."""
    return [{id for id, container in node.host.containers.items() if container.running} for node in cluster.nodes]


@pytest.mark.parametrize("order", list(UpdateOrder))
def test_release_to_an_unreachable_node_keeps_the_old_programs_until_the_path_opens(order, monkeypatch):
    monkeypatch.setattr(IngressNode, "add_features", lambda _, description: description)  # a proxy needs a real thread

    async def scenario(cluster):
        entry, unreachable, _ = cluster.nodes
        await cluster.submit(UpdateNode(id=entry.id, labels=((ENTRY_LABEL, "on"),), principal=SYSTEM))
        await isolate(cluster, unreachable)
        await cluster.deploy(shop("img:v1", order), reverts=True)
        await cluster.wait_converged()
        before = programs(cluster)
        assert list(map(len, before)) == [1, 0, 1]

        await cluster.deploy(shop("img:v2", order, "node.hostname == host-2"), reverts=True)
        await asyncio.sleep(30)
        await cluster.kill_manager()
        await cluster.start_manager()
        await isolate(cluster, unreachable)
        await asyncio.sleep(2 * service(cluster, "shop_web").settings.update.progress_deadline_ns / 1e9)
        assert programs(cluster) == before
        assert cluster.view.outcomes.get(service(cluster, "shop_web").id).cause.kind is CauseKind.UNREACHABLE

        await isolate(cluster, None)
        await until(lambda: list(map(len, programs(cluster))) == [0, 2, 0])
        await cluster.wait_converged()

    play(scenario)
