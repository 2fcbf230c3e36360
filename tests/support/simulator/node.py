"""A simulated node: a fake host and a restartable agent that follows redirects to the leader."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from stackd.agent.agent import Agent
from stackd.agent.options import HostOptions
from stackd.api.agent.messages import FromAgent, FromManager, Goodbye
from stackd.api.rpc.stream import Stream
from stackd.base.errors import Unavailable
from stackd.base.ids import NodeId
from stackd.base.records import Pairs
from stackd.engine.state.model import Node
from tests.support.simulator.executor import FakeExecutor
from tests.support.simulator.host import FakeHost
from tests.support.simulator.loop import VirtualClock
from tests.support.simulator.manager import SimulatedManager
from tests.support.simulator.wire import Latency, Wire


class _RedirectTrackingStream:
    """A simulated agent's end of its connection to a manager. When a follower ends the session and names the leader, it records
    that leader for the next connection.
    """

    def __init__(self, stream: Stream[FromManager, FromAgent], node: SimulatedNode) -> None:
        self._stream = stream
        self._node = node

    async def receive(self) -> FromManager:
        message = await self._stream.receive()
        if isinstance(message, Goodbye):
            self._node.leader = message.leader
        return message

    async def send(self, message: FromAgent) -> None:
        await self._stream.send(message)

    async def close(self) -> None:
        await self._stream.close()


@dataclass(slots=True)
class SimulatedNode:
    """A fake host with its agent process and its connection to a manager.

    `joined` is set once the agent has started. If `reachable` is False, new connections fail. `leader` is the manager that the
    agent was redirected to.
    """

    id: NodeId
    host: FakeHost
    managers: Sequence[SimulatedManager]
    rng: random.Random
    latency: Latency
    clock: VirtualClock = field(default_factory=VirtualClock)
    process: asyncio.Task[None] | None = None
    wire: Wire | None = None
    labels: Pairs = ()
    joined: bool = False
    reachable: bool = True
    leader: str = ""
    address: str = ""
    data_dir: Path | None = None
    """A real directory, which the agent needs for the records of the containers that it keeps."""
    wrap_stream: Callable[[Stream[FromManager, FromAgent]], Stream[FromManager, FromAgent]] = lambda stream: stream
    """Lets a test stand in for a part of the agent."""

    def keep_containers(self, data_dir: Path) -> None:
        """Let the node's agents set containers aside and start them again."""
        (data_dir / "agent").mkdir(parents=True)
        self.data_dir = data_dir
        self.host.keeps_containers = True

    def agent(self) -> Agent:
        """Create a new agent for this simulated node, as after a process restart. It finds the containers and saved task states
        on the host.
        """
        executor = FakeExecutor(self.host, self.clock)
        return Agent(
            self.id, executor, self._connect, self.host.states, self.clock, self.rng, host=HostOptions(data_dir=self.data_dir)
        )

    def reboot(self, *, is_noticed: bool = False) -> None:
        """Reboot the host. Its agent must already have been killed."""
        self.host.reboot(is_noticed=is_noticed)
        self.clock.boots += 1

    def cut_off(self, is_cut_off: bool) -> None:
        """Partition the node from all managers and cut its connection, or end the partition."""
        self.reachable = not is_cut_off
        if is_cut_off and self.wire:
            self.wire.cut()

    async def _connect(self) -> Stream[FromManager, FromAgent]:
        if not self.reachable:
            raise Unavailable("simulation.unreachable", "no manager can be reached")
        manager, self.leader = self._pick_manager(), ""
        self.wire = Wire(self.latency)
        stream = manager.accept(self.wire, Node(id=self.id, created_at=self.clock.now(), labels=self.labels), self.address)
        return self.wrap_stream(_RedirectTrackingStream(stream, self))

    def _pick_manager(self) -> SimulatedManager:
        named = [manager for manager in self.managers if manager.name == self.leader and manager.is_running]
        return self.rng.choice(named or self.managers)
