"""A service with `network_mode: service:NAME` follows the owner of its network through updates, drains and crashes."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.engine.admit.inputs import UpdateNode
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM, Availability, RolloutState
from stackd.spec.stack import Dependency, Mount, MountType, Placement, UpdateOrder
from tests.simulation.cluster_scenarios_support import host_of, play, rollout, running, service, until
from tests.support.simulator.stacks import a_service, a_stack


def home(vpn="img:v1", app="img:v1", *, order=UpdateOrder.STOP_FIRST, mounts=(), **options):
    user = a_service("app", app, **options)
    task = replace(user.task, network_of="vpn", container=replace(user.task.container, mounts=mounts))
    user = replace(user, task=task, settings=replace(user.settings, depends_on=(Dependency(service="vpn"),)))
    return a_stack("home", user, a_service("vpn", vpn, order=order))


async def settled(cluster):
    """Wait until the cluster has converged, check that the two tasks share a network, and return the owner."""
    await cluster.wait_converged()
    (app,), (vpn,) = running(cluster, "home_app"), running(cluster, "home_vpn")
    assert (app.node_id, app.network_task) == (vpn.node_id, vpn.id)
    return vpn


@pytest.mark.parametrize("order", list(UpdateOrder))
def test_update_of_two_services_that_share_a_network_namespace_succeeds_and_the_namespace_owner_stops_last(order):
    async def scenario(cluster):
        await cluster.deploy(home(order=order))
        old, (app,) = await settled(cluster), running(cluster, "home_app")
        containers = host_of(cluster, old).host.containers
        owner, user = containers[old.id], containers[app.id]
        await cluster.deploy(home("img:v2", "img:v2", order=order))
        await until(lambda: not owner.running)
        assert not user.running
        await settled(cluster)
        assert rollout(cluster, "home_app") is rollout(cluster, "home_vpn") is RolloutState.COMPLETED

    play(scenario)


def test_service_follows_the_owner_of_its_network_namespace_to_another_node_and_stops_with_it_without_a_manager():
    async def scenario(cluster):
        await cluster.deploy(home())
        first = await settled(cluster)
        await cluster.submit(UpdateNode(id=first.node_id, availability=Availability.DRAIN, principal=SYSTEM))
        second, (app,) = await settled(cluster), running(cluster, "home_app")
        assert second.node_id != first.node_id
        host = host_of(cluster, second).host
        await cluster.kill_manager()
        host.end(host.containers[second.id], 1)
        await until(lambda: not host.containers[app.id].running)
        await cluster.start_manager()
        await until(lambda: cluster.view.status_of(app.id).state is TaskState.FAILED)
        await settled(cluster)

    play(scenario)


@pytest.mark.parametrize("hostname", ["host-1", "host-3"])
def test_owner_of_a_network_namespace_is_placed_by_the_constraints_and_then_the_volume_of_the_service_that_shares_it(hostname):
    async def scenario(cluster):
        mounts = (Mount(type=MountType.VOLUME, source="downloads", target="/data"),)
        await cluster.deploy(home(mounts=mounts, placement=Placement(constraints=(f"node.hostname == {hostname}",))))
        node = (await settled(cluster)).node_id
        await cluster.deploy(home("img:v2", mounts=mounts, order=UpdateOrder.START_FIRST))
        assert (await settled(cluster)).node_id == node

    play(scenario)


def test_task_waits_with_a_reason_while_the_service_whose_network_namespace_it_shares_has_no_task():
    async def scenario(cluster):
        user = next(one for one in home().services if one.name == "app")
        await cluster.deploy(a_stack("home", user, a_service("vpn", replicas=0)))
        (task,) = cluster.view.tasks_of_service(service(cluster, "home_app").id)
        assert "waits for a running task of home_vpn" in cluster.view.status_of(task.id).error
        await cluster.deploy(home())
        await settled(cluster)

    play(scenario)
