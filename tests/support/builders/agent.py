"""Builders for agent tests: assignments, a fake host, and a scripted manager."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Sequence
from contextlib import asynccontextmanager
from typing import Any

import msgspec

from stackd.agent.agent import Agent
from stackd.api.agent.messages import (
    Assignment,
    Assignments,
    FileContent,
    Heartbeat,
    Hello,
    LeaseRenewal,
    SpecContent,
    TaskReports,
    Welcome,
)
from stackd.api.rpc.stream import memory_pair
from stackd.base.errors import Unavailable
from stackd.base.ids import BlobDigest, NodeId, ServiceId, TaskId
from stackd.base.time import SECOND, Duration, Instant
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import ContainerSpec, FileRef, TaskSpec
from stackd.spec.stack.digest import blob_digest, spec_digest
from tests.support.simulator.executor import FakeExecutor
from tests.support.simulator.host import FakeHost
from tests.support.simulator.loop import VirtualClock

NODE = NodeId("n1")
HEARTBEAT = Duration(5 * SECOND)
LEASE = Duration(15 * SECOND)


def a_spec(image: str = "img:v1", *, secrets: Sequence[bytes] = ()) -> TaskSpec:
    refs = tuple(FileRef(source=f"s{n}", target=f"/s{n}", digest=blob_digest(data)) for n, data in enumerate(secrets))
    return TaskSpec(container=ContainerSpec(image=image, secrets=refs))


def a_status(task_id: str = "t1", state: TaskState = TaskState.ASSIGNED) -> TaskStatus:
    return TaskStatus(id=TaskId(task_id), state=state, at=Instant(0))


def an_assignment(
    task_id: str = "t1",
    *,
    desired: TaskState = TaskState.RUNNING,
    spec: TaskSpec | None = None,
    state: TaskState = TaskState.ASSIGNED,
) -> Assignment:
    return Assignment(
        id=TaskId(task_id),
        service_id=ServiceId("s1"),
        stack="shop",
        service="shop_web",
        slot=1,
        node_id=NODE,
        spec_digest=spec_digest(spec or a_spec()),
        desired=desired,
        status=a_status(task_id, state),
    )


def desiring(assignment: Assignment, desired: TaskState) -> Assignment:
    return msgspec.structs.replace(assignment, desired=desired)


def assignments(
    sequence: int,
    *tasks: Assignment,
    specs: Sequence[TaskSpec] = (),
    files: Sequence[bytes] = (),
    removed: Sequence[str] = (),
    dropped: Sequence[str] = (),
    complete: bool | None = None,
) -> Assignments:
    return Assignments(
        sequence=sequence,
        complete=sequence == 1 if complete is None else complete,
        tasks=tasks,
        removed=tuple(TaskId(one) for one in removed),
        specs=tuple(SpecContent(digest=spec_digest(spec), spec=spec) for spec in specs),
        files=tuple(FileContent(digest=BlobDigest(blob_digest(data)), data=data, secret=True) for data in files),
        dropped=tuple(dropped),
    )


def a_host(seed: int = 1) -> FakeHost:
    return FakeHost("host-1", random.Random(seed))


async def until(predicate: Callable[[], bool], seconds: float = 120.0) -> None:
    """Wait in virtual time until `predicate` returns True."""
    async with asyncio.timeout(seconds):
        while not predicate():
            await asyncio.sleep(0.01)


class ScriptedManager:
    """A manager that a test scripts. It records every reported status, and acknowledges heartbeats while `renews` is set."""

    def __init__(self) -> None:
        self.reachable = True
        self.renews = True
        self.hellos: list[Hello] = []
        self.reports: list[TaskStatus] = []
        self.others: list[Any] = []
        self._stream: Any = None
        self._arrived: asyncio.Queue[Any] = asyncio.Queue()

    async def connect(self) -> Any:
        if not self.reachable:
            raise Unavailable("test.unreachable", "no manager")
        agent, manager = memory_pair()
        await self._arrived.put(manager)
        return agent

    async def accept(self, *tasks: Assignment, specs: Sequence[TaskSpec] = (), files: Sequence[bytes] = ()) -> None:
        """Accept the agent's next session, and send it the Welcome message and a complete set of task assignments."""
        self._stream = await self._arrived.get()
        hello = await self._stream.receive()
        assert isinstance(hello, Hello)
        self.hellos.append(hello)
        await self._stream.send(Welcome(session=str(len(self.hellos)), heartbeat_ns=HEARTBEAT, lease_ns=LEASE))
        await self._stream.send(assignments(1, *tasks, specs=specs, files=files))

    async def send(self, message: Any) -> None:
        await self._stream.send(message)

    async def listen(self) -> None:
        """Record the agent's messages until the session ends."""
        while True:
            message = await self._stream.receive()
            if isinstance(message, TaskReports):
                self.reports += message.statuses
            else:
                self.others.append(message)
            if isinstance(message, Heartbeat) and self.renews:
                await self._stream.send(LeaseRenewal(number=message.number))

    async def hang_up(self) -> None:
        await self._stream.close()

    def states(self, task_id: str = "t1") -> list[TaskState]:
        """Return the sequence of states reported for a task, without consecutive duplicates."""
        states: list[TaskState] = []
        for status in self.reports:
            if status.id == task_id and (not states or states[-1] != status.state):
                states.append(status.state)
        return states

    def last(self, task_id: str = "t1") -> TaskStatus:
        return next(status for status in reversed(self.reports) if status.id == task_id)


@asynccontextmanager
async def an_agent(host: FakeHost, manager: ScriptedManager, clock: VirtualClock | None = None) -> Any:
    """Run an agent inside the block, and cancel it at the end as if it were killed. The host keeps its state."""
    clock = clock or VirtualClock()
    agent = Agent(NODE, FakeExecutor(host, clock), manager.connect, host.states, clock, random.Random(7))
    async with asyncio.TaskGroup() as group:
        running = group.create_task(agent.run())
        yield agent
        running.cancel()
