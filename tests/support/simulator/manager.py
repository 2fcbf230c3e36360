"""A simulated manager, which runs the real orchestrator, state store, leader tasks and dispatcher on an in-memory model of
Raft.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Sequence

from stackd.api.agent.messages import FromAgent, FromManager
from stackd.api.rpc.stream import Stream
from stackd.base.errors import Unavailable
from stackd.base.ids import Entropy, NodeId
from stackd.base.time import Clock, Instant
from stackd.engine.admit.inputs import Input
from stackd.engine.state.model import Node
from stackd.engine.state.store import Changes, Store, Tables
from stackd.engine.step import Decision, step
from stackd.manager.core.controller import Controller
from stackd.manager.core.writer import Writer
from stackd.manager.dispatcher.session import AgentSession
from stackd.manager.ingress.canary_judge import CanaryJudge
from stackd.manager.jobs.scheduler import JobScheduler
from stackd.manager.leader import LeaderRole
from stackd.security.keys import Purpose, RootKey
from tests.support.raft.ensemble import Ensemble, EnsembleMember
from tests.support.simulator.loop import VirtualClock
from tests.support.simulator.wire import Wire

OnApplied = Callable[[Tables, Changes], None]
OnDecision = Callable[[Decision], None]


class SimulatedManager:
    """A simulated manager that can be killed, then restarted by calling `run` again. Only its simulated Raft disk survives."""

    def __init__(self, name: str, ensemble: Ensemble, rng: random.Random, key: RootKey) -> None:
        self.name = name
        self.clock = VirtualClock()
        self.process: asyncio.Task[None] | None = None
        self.controllers: Callable[[Writer, Clock], Sequence[Controller]] = lambda _writer, _clock: ()
        """Builds the controllers that the manager runs as the leader."""
        self._ensemble = ensemble
        self._rng = rng
        self._key = key
        self._member: EnsembleMember | None = None
        self._writer: Writer | None = None
        self._role: LeaderRole | None = None
        self._group: asyncio.TaskGroup | None = None
        self._wires: list[Wire] = []

    @property
    def is_running(self) -> bool:
        return self._writer is not None

    @property
    def leads(self) -> bool:
        """Return True if this manager believes it is the leader. A partitioned manager may be wrong."""
        return self._member is not None and self._member.leads

    @property
    def writer(self) -> Writer:
        """Return the component that turns commands into state changes and commits them through Raft. Raises Unavailable while
        the simulated manager is down.
        """
        if self._writer is None:
            raise Unavailable("simulation.manager.down", f"{self.name} is down")
        return self._writer

    def session(self, node_id: NodeId) -> AgentSession:
        """Return the session of a node's agent. Raises Unavailable unless it is connected to this manager."""
        if self._role is None:
            raise Unavailable("simulation.manager.down", f"{self.name} is down")
        return self._role.session(node_id)

    async def run(self, on_applied: OnApplied, on_decision: OnDecision) -> None:
        """Restore the manager's state from its disk, and run until cancelled."""
        member = self._ensemble.member(self.name)
        snapshot = await member.start()
        store = Store() if snapshot is None else Store.restore(snapshot)

        def decide(view: Tables, inputs: Sequence[Input], now: Instant, entropy: Entropy) -> Decision:
            decision = step(view, inputs, now, entropy)
            on_decision(decision)
            return decision

        def follows() -> bool:
            return member.known_leader not in ("", self.name)

        writer = Writer(store, member, self.clock, self._rng, decide=decide, follows=follows, strict=True)
        controllers = (CanaryJudge(writer).controller, JobScheduler(writer).controller, *self.controllers(writer, self.clock))
        role = LeaderRole(
            writer,
            member,
            self._key.open_blob,
            self._key.derive(Purpose.MIRROR),
            lambda: member.known_leader,
            controllers=controllers,
        )
        writer.listen(lambda changes: on_applied(store.view, changes))
        self._member, self._writer, self._role = member, writer, role
        try:
            async with asyncio.TaskGroup() as group:
                self._group = group
                group.create_task(writer.run(), name=f"writer of {self.name}")
                group.create_task(role.run(), name=f"role of {self.name}")
        except ExceptionGroup:
            if self._member is member:
                raise  # otherwise the manager was killed, and errors of a killed process are ignored

    def crash(self) -> None:
        """Crash the simulated manager's Raft member and cut its connections to agents. The caller must then cancel its asyncio
        task, `process`.
        """
        if self._member is not None:
            self._member.crash()
        for wire in self._wires:
            wire.cut()
        self._wires.clear()
        self._member = self._writer = self._role = self._group = None

    def accept(self, wire: Wire, node: Node, address: str = "") -> Stream[FromManager, FromAgent]:
        """Start a dispatcher session for a node over the simulated connection `wire`, and return the agent's end of it. Raises
        Unavailable while the manager is down.
        """
        if self._group is None or self._role is None:
            raise Unavailable("simulation.manager.down", f"{self.name} is down")
        self._wires = [one for one in self._wires if one.is_open]
        self._wires.append(wire)
        self._group.create_task(self._role.serve(wire.manager_end, node=node, address=address), name=f"session of {node.id}")
        agent_end: Stream[FromManager, FromAgent] = wire.agent_end
        return agent_end
