"""What the replacement of one failed task costs the leader, on 100 nodes with 10,000 tasks over 10 nodes with 1,000.

replace_100_over_10_nodes_cpu     the leader's CPU time, from the report of the failure until the new task runs
replace_100_over_10_nodes_bytes   what the leader sends to all nodes together in that time

Every service has ten tasks and a network of its own, so a change concerns at most ten nodes at either size. The figures with
`shared` put all services on one network. Every node must then learn the new address, and only the cost per node can stay equal.
The writer loop, the engine and the dispatcher are real. Raft is in memory, time is virtual, and nodes only answer.
"""

from __future__ import annotations

import asyncio
import time
from typing import NamedTuple

import msgspec

from benchmarks.support.figures import ratio
from stackd import __version__
from stackd.api.agent import messages
from stackd.api.agent.networks import ROUTING_MESH_FEATURE, NetworkBarrier, NetworkBarrierAck
from stackd.base.ids import NodeId, TaskId
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.records import encode
from stackd.base.time import DAY, Duration
from stackd.engine.admit.inputs import Applied, RaiseLevel
from stackd.engine.state.model import Node
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import NodeDescription
from stackd.manager.dispatcher.dispatcher import Dispatcher
from stackd.security.keys import Purpose
from stackd.spec.stack import StackSpec
from tests.support.builders.live_manager import LiveManager
from tests.support.builders.spec import as_yaml, load
from tests.support.simulator.loop import VirtualClock, run
from tests.support.simulator.wire import Wire

FEW, MANY = 10, 100
SERVICES_PER_NODE = REPLICAS = 10
REPLACEMENTS = 100
SETTLE_SECONDS = 1.0
FEATURES = (messages.CLUSTER_NETWORKS_FEATURE, messages.OVERLAY_FEATURE, ROUTING_MESH_FEATURE)


class Cost(NamedTuple):
    cpu_ms: float
    sent_bytes: float


class AnsweringNode:
    """A node that acknowledges network changes, reports each task in its desired state, and counts the bytes that it gets."""

    def __init__(self, number: int) -> None:
        self.id = NodeId(f"node{number:04d}")
        self.address = f"192.168.{number // 250}.{number % 250 + 1}"
        self.wire = Wire(lambda: 0.001)
        self.received = 0
        self.running: dict[TaskId, messages.Assignment] = {}

    async def run(self) -> None:
        stream = self.wire.agent_end
        description = NodeDescription(hostname=self.id, executors=("docker",), features=FEATURES)
        await stream.send(messages.Hello(node_id=self.id, description=description, version=__version__))
        while True:
            message = await stream.receive()
            self.received += len(encode(message))
            if isinstance(message, NetworkBarrier):
                await stream.send(NetworkBarrierAck(number=message.number))
            elif isinstance(message, messages.Assignments):
                for task in message.tasks:
                    if task.status.state < (wanted := min(task.desired, TaskState.SHUTDOWN)):
                        await self.report(task, wanted)

    async def report(self, task: messages.Assignment, state: TaskState) -> None:
        self.running.pop(task.id, None)
        if state is TaskState.RUNNING:
            self.running[task.id] = task
        now = VirtualClock().now()
        status = msgspec.structs.replace(task.status, state=state, at=now, running_at=now)
        await self.wire.agent_end.send(messages.TaskReports(statuses=(status,)))


def _stack(number: int, services: int) -> StackSpec:
    service = {"image": "app:1", "deploy": {"replicas": REPLICAS, "restart_policy": {"delay": "0s"}}}
    document = {
        "name": f"stack{number}",
        "services": {f"web{index}": service for index in range(services)},
        "networks": {"default": {"ipam": {"config": [{"subnet": "10.128.0.0/16"}]}} if services > 1 else {}},
    }
    return load(as_yaml(document)).spec


async def measure_size(size: int, *, is_shared: bool) -> Cost:
    """Return the mean cost of a replacement in a new cluster of `size` nodes."""
    async with LiveManager().running(node=False) as manager, asyncio.TaskGroup() as group:
        manager.node_works = False
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        dispatcher = Dispatcher(
            manager.view, manager.writer.submit, manager.key.open_blob, manager.key.derive(Purpose.MIRROR), Duration(DAY)
        )
        manager.writer.listen(dispatcher.notice)
        nodes = [AnsweringNode(number) for number in range(size)]
        background = [group.create_task(node.run()) for node in nodes]
        for node in nodes:
            row = Node(id=node.id, created_at=VirtualClock().now())
            background.append(group.create_task(dispatcher.serve(node.wire.manager_end, address=node.address, node=row)))
        await asyncio.sleep(SETTLE_SECONDS)
        services = size * SERVICES_PER_NODE
        stacks = [_stack(0, services)] if is_shared else [_stack(number, 1) for number in range(services)]
        assert isinstance(reply := await manager.deploy_from_source(*stacks), Applied), reply
        await asyncio.sleep(60)
        cost = await replace_tasks(nodes)
        assert sum(len(node.running) for node in nodes) == services * REPLICAS, "not every task was replaced"
        for task in background:
            task.cancel()
    return cost


async def replace_tasks(nodes: list[AnsweringNode]) -> Cost:
    """Let tasks fail one after the other, and return the mean cost of a replacement."""
    cpu, received = time.process_time(), sum(node.received for node in nodes)
    for number in range(REPLACEMENTS):
        node = nodes[number % len(nodes)]
        await node.report(next(iter(node.running.values())), TaskState.FAILED)
        await asyncio.sleep(SETTLE_SECONDS)
    sent = sum(node.received for node in nodes) - received
    return Cost(1000 * (time.process_time() - cpu) / REPLACEMENTS, sent / REPLACEMENTS)


def measure(scale: float) -> None:
    few, many = (max(2, round(size * scale)) for size in (FEW, MANY))
    for is_shared in (False, True):
        small, large = (run(measure_size(size, is_shared=is_shared)) for size in (few, many))
        name = f"replace_{many}_over_{few}_nodes{'_shared' if is_shared else ''}"
        ratio(f"{name}_cpu", large.cpu_ms, small.cpu_ms, unit_of_both="ms")
        ratio(f"{name}_bytes", large.sent_bytes, small.sent_bytes)
