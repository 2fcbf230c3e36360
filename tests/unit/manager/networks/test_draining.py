"""Tests that connection draining delays a task's shutdown until all nodes acknowledge, or until a timeout."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec
import pytest

from stackd import __version__
from stackd.api.agent.messages import CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE, Assignments, Hello
from stackd.api.agent.networks import ROUTING_MESH_FEATURE, NetworkBarrier, NetworkBarrierAck
from stackd.api.rpc.stream import memory_pair
from stackd.base.ids import NodeId, TaskId
from stackd.base.time import MINUTE
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import NodeDescription, NodeState
from stackd.manager.networks.draining import DRAIN_TIMEOUT_SECONDS
from stackd.spec.stack import Port
from stackd.spec.stack.digest import spec_digest
from tests.support.builders.manager import NOW, DispatcherHarness, a_service, a_spec, a_spec_row, a_task, a_task_status
from tests.support.simulator.loop import run

WORDS = (CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE, ROUTING_MESH_FEATURE)
SPEC = msgspec.structs.replace(a_spec(), ports=(Port(target=80, published=8080),))


def a_node(node: str, state: NodeState = NodeState.READY) -> NodeStatus:
    description = NodeDescription(hostname=node, features=WORDS)
    return NodeStatus(id=NodeId(node), state=state, at=NOW, address=f"192.0.2.{node[1:]}", description=description)


class Node:
    """Fake agent that records when it is told to stop a task, and sends acks unless it `sleeps`."""

    def __init__(self, harness: DispatcherHarness, name: str, *, sleeps: bool = False) -> None:
        self.sleeps = sleeps
        self.stops_at: dict[TaskId, float] = {}
        self._ours, theirs = memory_pair()
        assert harness.dispatcher is not None
        self._tasks = [asyncio.create_task(harness.dispatcher.serve(theirs, address=f"192.0.2.{name[1:]}"))]
        self._tasks.append(asyncio.create_task(self._listen(name)))

    async def _listen(self, name: str) -> None:
        await self._ours.send(
            Hello(node_id=NodeId(name), description=NodeDescription(hostname=name, features=WORDS), version=__version__)
        )
        while True:
            match await self._ours.receive():
                case NetworkBarrier(number=number) if not self.sleeps:
                    await self._ours.send(NetworkBarrierAck(number=number))
                case Assignments(tasks=tasks):
                    now = asyncio.get_running_loop().time()
                    self.stops_at.update((one.id, now) for one in tasks if one.desired > TaskState.COMPLETE)
                case _:
                    pass

    def end(self) -> None:
        for task in self._tasks:
            task.cancel()


def stop_after(*, sleeps: bool, finish_time: int = 0, other_slot: int = 1) -> float:
    """Return the seconds until a task is told to stop, with another node that acknowledges or `sleeps`."""
    waited: list[float] = []

    async def scenario() -> None:
        service = msgspec.structs.replace(a_service(), spec=spec_digest(SPEC))
        service = msgspec.structs.replace(
            service, settings=msgspec.structs.replace(service.settings, finish_time_ns=finish_time)
        )
        other = msgspec.structs.replace(a_task("t2", spec=SPEC), slot=other_slot)
        harness = DispatcherHarness(service, a_spec_row(SPEC), a_node("n1"), a_node("n2"), a_task("t1", spec=SPEC), other)
        harness.write(*(a_task_status(task, TaskState.RUNNING) for task in ("t1", "t2")))
        nodes = [Node(harness, "n1"), Node(harness, "n2", sleeps=sleeps)]
        await asyncio.sleep(5)
        began = asyncio.get_running_loop().time()
        harness.write(a_task("t1", spec=SPEC, desired=TaskState.SHUTDOWN))
        await asyncio.sleep(2 * DRAIN_TIMEOUT_SECONDS)
        waited.append(nodes[0].stops_at[TaskId("t1")] - began)
        for node in nodes:
            node.end()

    run(scenario())
    return waited[0]


def test_draining_task_stops_as_soon_as_all_nodes_confirm_that_they_no_longer_route_to_it() -> None:
    assert stop_after(sleeps=False) < 0.1


def test_task_that_was_replaced_start_first_stays_until_a_lost_syn_has_been_sent_again() -> None:
    assert 1 < stop_after(sleeps=False, finish_time=MINUTE) < 1.5


def test_task_whose_successor_waits_for_its_end_awaits_no_lost_syn() -> None:
    assert stop_after(sleeps=False, finish_time=MINUTE, other_slot=2) < 0.1


def test_connection_draining_times_out_for_an_unresponsive_node() -> None:
    assert stop_after(sleeps=True) == pytest.approx(DRAIN_TIMEOUT_SECONDS, abs=0.1)


def test_new_leader_delays_task_shutdown_for_draining_until_nodes_reconnect() -> None:
    stops: list[Any] = []

    async def scenario() -> None:
        service = msgspec.structs.replace(a_service(), spec=spec_digest(SPEC))
        stopping = a_task("t1", spec=SPEC, desired=TaskState.SHUTDOWN)
        nodes = [a_node(name, NodeState.UNKNOWN) for name in ("n1", "n2")]
        harness = DispatcherHarness(service, a_spec_row(SPEC), *nodes, stopping, a_task("t2", spec=SPEC))
        harness.write(*(a_task_status(task, TaskState.RUNNING) for task in ("t1", "t2")))
        assert harness.dispatcher is not None
        watching = asyncio.create_task(harness.dispatcher.run())
        first = Node(harness, "n1")
        await asyncio.sleep(1)
        stops.append(dict(first.stops_at))
        second = Node(harness, "n2")
        await asyncio.sleep(0.5)
        stops.append(list(first.stops_at))
        for one in (first, second):
            one.end()
        watching.cancel()

    run(scenario())
    assert stops == [{}, ["t1"]]
