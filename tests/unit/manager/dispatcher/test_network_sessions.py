"""Tests that agents with network support receive a network before any task that uses it."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec

from stackd import __version__
from stackd.api.agent.messages import CLUSTER_NETWORKS_FEATURE, Assignments, Hello, Welcome
from stackd.api.rpc.stream import memory_pair
from stackd.base.ids import NetworkId
from stackd.engine.state.model import Network
from stackd.engine.state.status import Endpoint, NetworkStatus
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Attachment, NodeDescription
from stackd.net.desired_state import NodeNetworks, merge_update
from stackd.spec.stack import NetworkAttachment, NetworkSpec, Pool
from stackd.spec.stack.digest import spec_digest
from tests.support.builders.manager import NODE, NOW, DispatcherHarness, a_service, a_spec, a_spec_row, a_task, a_task_status
from tests.support.simulator.loop import run

FRONT = NetworkId("front")
SPEC = msgspec.structs.replace(a_spec(), networks=(NetworkAttachment(network="shop_front", aliases=("web",)),))
ROWS = (
    msgspec.structs.replace(a_service(), spec=spec_digest(SPEC)),
    a_spec_row(SPEC),
    Network(name="shop_front", id=FRONT, spec=NetworkSpec(name="shop_front"), created_at=NOW, updated_at=NOW),
    NetworkStatus(id=FRONT, name="shop_front", pools=(Pool(subnet="10.0.0.0/24", gateway="10.0.0.1"),)),
    Endpoint(service_id=a_service().id, virtual=(Attachment(network=FRONT, v4="10.0.0.2/24"),)),
)


def a_member(task_id: str, address: str, **more: Any) -> Any:
    return msgspec.structs.replace(
        a_task(task_id, spec=SPEC, **more), attachments=(Attachment(network=FRONT, v4=f"{address}/24"),)
    )


def messages_sent(*features: str) -> list[Any]:
    """Return the messages sent to an agent with these features while a task is assigned, runs and is stopped."""
    messages: list[Any] = []

    async def scenario() -> None:
        harness = DispatcherHarness(*ROWS, a_member("t1", "10.0.0.3"), a_task_status("t1"))
        assert harness.dispatcher is not None
        ours, theirs = memory_pair()
        session = asyncio.create_task(harness.dispatcher.serve(theirs))
        await ours.send(Hello(node_id=NODE, description=NodeDescription(hostname="n", features=features), version=__version__))

        async def listen() -> None:
            while True:
                messages.append(await ours.receive())

        listening = asyncio.create_task(listen())
        await asyncio.sleep(1)
        harness.write(a_member("t2", "10.0.0.4"), a_task_status("t2"))
        await asyncio.sleep(1)
        harness.write(a_task_status("t2", TaskState.RUNNING))
        await asyncio.sleep(1)
        harness.write(a_member("t2", "10.0.0.4", desired=TaskState.SHUTDOWN))
        await asyncio.sleep(1)
        listening.cancel()
        session.cancel()
        await asyncio.wait([listening, session])

    run(scenario())
    return messages


def test_agent_receives_a_network_before_tasks_on_it() -> None:
    messages = messages_sent(CLUSTER_NETWORKS_FEATURE)
    assert [type(one) for one in messages] == [Welcome, *(3 * [NodeNetworks, Assignments])]
    known, after = [], {}
    for message in messages:
        if isinstance(message, NodeNetworks):
            after = merge_update(after, message)
            known.append(after[FRONT])
    (service,) = known[0].services
    assert (service.name, service.aliases, service.v4) == ("shop_web", ("web",), "10.0.0.2")
    members = [[(one.v4, one.balanced) for one in network.services[0].members] for network in known]
    assert members == [
        [("10.0.0.3", True)],
        [("10.0.0.3", True), ("10.0.0.4", True)],
        [("10.0.0.3", True), ("10.0.0.4", False)],
    ]


def test_agent_without_cluster_networks_receives_no_network_messages() -> None:
    assert {type(one) for one in messages_sent()} == {Welcome, Assignments}
