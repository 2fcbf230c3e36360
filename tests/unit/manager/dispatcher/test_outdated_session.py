"""Tests that an agent before the previous release is kept alive, and is told nothing."""

import asyncio

import pytest
from msgspec.structs import replace

from stackd import __version__
from stackd.api.agent.images import COLLECTS_IMAGES_FEATURE
from stackd.api.agent.messages import Assignments, Heartbeat, LeaseRenewal, TaskReports, Welcome
from stackd.api.agent.networks import INGRESS_FEATURE, ROUTING_MESH_FEATURE
from stackd.base.errors import Unavailable
from stackd.base.ids import NodeId
from stackd.engine.admit.inputs import RegisterNode
from stackd.engine.state.nodes.addresses import host_of
from stackd.engine.state.nodes.features import CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import HOST_SHUTDOWN, NodeCondition, NodeDescription
from stackd.ingress.desired_state import NO_INGRESS
from stackd.manager.dispatcher.reports import node_condition
from stackd.manager.networks.senders import VxlanSenders
from tests.support.builders.manager import NODE, a_hello, a_node_status, a_task, a_task_status
from tests.unit.manager.dispatcher.sessions_support import ROWS, scenario

OLD = "1.6.0"
FEATURES = (CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE, ROUTING_MESH_FEATURE, INGRESS_FEATURE, COLLECTS_IMAGES_FEATURE)
DESCRIPTION = NodeDescription(hostname="west", features=FEATURES)


async def open_session(connect, version=OLD):
    """Connect an agent, and return it with the list that collects what it is sent."""
    agent, received = connect(), []
    await agent.stream.send(replace(a_hello(), version=version, description=DESCRIPTION))
    await receive_all(agent, received)
    return agent, received


async def receive_all(agent, received):
    while True:
        try:
            received.append(await agent.next())
        except TimeoutError:
            return


def test_an_outdated_agent_gets_only_its_lease_and_the_order_to_stop_its_proxy():
    async def main(harness, connect):
        agent, received = await open_session(connect)
        harness.write(a_task("t2"), a_task_status("t2"))
        harness.dispatcher.retain_images(("img:v1",))
        for number in range(1, 11):
            await agent.stream.send(Heartbeat(number=number, description=replace(DESCRIPTION, os=str(number))))
            await receive_all(agent, received)
            assert received[-2:] == [LeaseRenewal(number=number), NO_INGRESS]
            await asyncio.sleep(4)
        assert {type(message) for message in received if message != NO_INGRESS} == {Welcome, LeaseRenewal}
        assert {type(report) for report in harness.inputs} == {RegisterNode}
        assert {report.trouble for report in harness.inputs} == {node_condition(OLD, None)}

    scenario(main, *ROWS)


def test_an_agent_of_the_previous_release_gets_its_tasks():
    async def main(harness, connect):
        _, received = await open_session(connect, "2.0.0")
        (complete,) = (message for message in received if isinstance(message, Assignments))
        assert [task.id for task in complete.tasks] == ["t1"]
        assert harness.inputs[0].trouble is None

    scenario(main, *ROWS)


def test_a_task_that_ends_on_an_outdated_node_is_left_to_its_agent():
    async def main(harness, connect):
        agent, _ = await open_session(connect)
        await agent.stream.send(TaskReports(statuses=(a_task_status("t1", TaskState.FAILED),)))
        await asyncio.sleep(1)
        assert harness.store.view.status_of("t1").state is TaskState.ASSIGNED

    scenario(main, *ROWS)


def test_a_request_to_an_outdated_node_is_refused_with_the_way_to_upgrade():
    async def main(harness, connect):
        await open_session(connect)
        with pytest.raises(Unavailable, match=f"node west runs stackd {OLD}, but stackd {__version__}") as refused:
            harness.dispatcher.session(NODE)
        assert refused.value.code == "manager.node.outdated"
        assert refused.value.hint.startswith("upgrade west to stackd 2.0 first")

    scenario(main, *ROWS)


def test_only_the_shutdown_of_its_host_moves_the_tasks_of_an_outdated_node():
    no_docker = NodeCondition(reason="no answer from its Docker Engine", unattended=True, lasting=True)
    condition = node_condition(OLD, no_docker)
    assert not condition.unattended
    assert not condition.lasting
    assert node_condition(OLD, HOST_SHUTDOWN) == HOST_SHUTDOWN
    assert node_condition(__version__, no_docker) == no_docker


def test_other_nodes_neither_send_to_an_outdated_node_nor_accept_its_packets():
    current = replace(a_node_status("n1"), address="10.0.0.1", description=DESCRIPTION)
    outdated = replace(current, id=NodeId("n2"), address="10.0.0.2", version=OLD)
    senders = VxlanSenders()
    for status in (current, outdated):
        senders.update(status.id, status)
    assert (host_of(current), host_of(outdated)) == ("10.0.0.1", "")
    assert senders.addresses == ("10.0.0.1",)
    assert senders.update(outdated.id, replace(outdated, version="2.0.0"))
    assert senders.addresses == ("10.0.0.1", "10.0.0.2")
