"""Fault injection for a simulated cluster. Faults are drawn from the cluster's seed and may overlap.

Nearly every fault ends by itself after a random time. `heal` ends the remaining ones, after which the cluster must converge.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable

import msgspec

from stackd.base.time import Duration, seconds
from stackd.engine.state.values import NodeDescription
from stackd.spec.stack import Resources
from tests.support.simulator.cluster import SimulatedCluster
from tests.support.simulator.manager import SimulatedManager
from tests.support.simulator.node import SimulatedNode

SHORTEST_SECONDS = 0.1
LONGEST_SECONDS = 40.0
"""Maximum duration of an injected fault. Durations range from less than a heartbeat interval to more than the time after which
a silent node is marked down.
"""

DRIFT = seconds(3)
"""Maximum offset of a host's clock."""

JUMP = seconds(300)
"""Maximum jump of a manager's clock. It is large enough to make all timers due at once."""

Fault = Callable[[], Awaitable[None]]


class FaultInjector:
    """Injects faults into `cluster`. `counts` records how often each kind of fault occurred."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.counts: Counter[str] = Counter()
        self._cluster = cluster
        self._rng = cluster.make_rng("faults")
        self._healed = asyncio.Event()
        self._managers_busy = asyncio.Lock()
        self._original_descriptions: dict[str, NodeDescription] = {}
        self._kinds: dict[str, Fault] = {
            "agent crash": self._crash_agent,
            "host reboot": self._reboot_host,
            "agent restarts cut off": self._restart_agent_cut_off,
            "connection cut": self._cut,
            "connection stalled": self._stall,
            "node unreachable": self._isolate,
            "engine away": self._stop_engine,
            "engine dead": self._kill_engine,
            "task crash": self._crash_task,
            "host changes": self._change_host,
            "agent's disk full": self._fill_agents_disk,
            "clock off": self._shift_clock,
            "manager's clock off": self._shift_managers_clock,
            "manager's clock jumps": self._jump_managers_clock,
            "leader crash": self._crash_leader,
            "follower crash": self._crash_follower,
            "leader cut off": self._cut_leader_off,
            "follower cut off": self._cut_follower_off,
            "leadership lost": self._depose_leader,
            "log full": self._fill_log,
        }

    @property
    def kinds(self) -> tuple[str, ...]:
        return tuple(self._kinds)

    async def inject_one(self) -> None:
        """Inject one random fault, and wait until it ends."""
        kind = self._rng.choice(self.kinds)
        self.counts[kind] += 1
        await self._kinds[kind]()

    async def inject_many(self, count: int, within_seconds: float) -> None:
        """Inject `count` faults at random times within `within_seconds`, and wait until all have ended."""
        starts = sorted(self._rng.uniform(0, within_seconds) for _ in range(count))
        begun = 0.0
        async with asyncio.TaskGroup() as group:
            for start in starts:
                await asyncio.sleep(start - begun)
                begun = start
                group.create_task(self.inject_one())

    def heal(self) -> None:
        """End all faults now."""
        self._healed.set()

    async def _wait_fault_duration(self) -> None:
        """Wait for the random duration of a fault, or until all faults are healed."""
        try:
            async with asyncio.timeout(self._rng.uniform(SHORTEST_SECONDS, LONGEST_SECONDS)):
                await self._healed.wait()
        except TimeoutError:
            return

    def _pick_node(self) -> SimulatedNode:
        return self._rng.choice(self._cluster.nodes)

    async def _crash_agent(self) -> None:
        await self._without_agent(self._pick_node(), reboot=False)

    async def _reboot_host(self) -> None:
        await self._without_agent(self._pick_node(), reboot=True)

    async def _without_agent(self, node: SimulatedNode, *, reboot: bool) -> None:
        if node.process is None:
            return
        await self._cluster.kill_agent(node)
        if reboot:
            node.reboot()
        await self._wait_fault_duration()
        self._cluster.start_agent(node)

    async def _restart_agent_cut_off(self) -> None:
        node = self._pick_node()
        node.cut_off(True)
        await self._wait_fault_duration()
        await self._without_agent(node, reboot=False)
        await self._wait_fault_duration()
        node.cut_off(False)

    async def _cut(self) -> None:
        if wire := self._pick_node().wire:
            wire.cut()

    async def _stall(self) -> None:
        if wire := self._pick_node().wire:
            wire.stall()
            await self._wait_fault_duration()
            wire.stall(False)

    async def _isolate(self) -> None:
        node = self._pick_node()
        node.cut_off(True)
        await self._wait_fault_duration()
        node.cut_off(False)

    async def _stop_engine(self) -> None:
        host = self._pick_node().host
        host.engine_up = False
        await self._wait_fault_duration()
        host.engine_up = True

    async def _kill_engine(self) -> None:
        """Stop a host's Docker Engine until all faults are healed."""
        host = self._pick_node().host
        host.engine_up = False
        await self._healed.wait()
        host.engine_up = True

    async def _crash_task(self) -> None:
        host = self._pick_node().host
        if running := [one for one in host.containers.values() if one.running]:
            host.end(self._rng.choice(running), self._rng.choice([0, 1, 137]))

    async def _change_host(self) -> None:
        """Inject a temporary change to a simulated host: take away most of its CPUs, change its zone label, or make it report
        that it can't run any tasks.
        """
        host = self._pick_node().host
        usual = self._original_descriptions.setdefault(host.hostname, host.description)
        changes = ({"resources": Resources(nano_cpus=1_000_000_000)}, {"engine_labels": (("zone", "c"),)}, {"executors": ()})
        host.description = msgspec.structs.replace(usual, **self._rng.choice(changes))
        await self._wait_fault_duration()
        host.description = usual

    async def _fill_agents_disk(self) -> None:
        states = self._pick_node().host.states
        states.full = True
        await self._wait_fault_duration()
        states.full = False

    async def _shift_clock(self) -> None:
        self._pick_node().clock.drift = Duration(self._rng.randint(-DRIFT, DRIFT))

    async def _shift_managers_clock(self) -> None:
        manager = self._rng.choice(self._cluster.managers)
        manager.clock.drift = Duration(self._rng.randint(-DRIFT, DRIFT))

    async def _jump_managers_clock(self) -> None:
        manager = self._rng.choice(self._cluster.managers)
        manager.clock.drift = Duration(self._rng.randint(-JUMP, JUMP))

    # Only one manager fault runs at a time: without a quorum there would be no state to check.

    async def _crash_leader(self) -> None:
        await self._restart(leader=True)

    async def _crash_follower(self) -> None:
        await self._restart(leader=False)

    async def _restart(self, *, leader: bool) -> None:
        async with self._managers_busy:
            if manager := self._manager(leader=leader):
                await self._cluster.kill_manager(manager)
                await self._wait_fault_duration()
                await self._cluster.start_manager(manager)

    async def _cut_leader_off(self) -> None:
        await self._partition_manager(leader=True)

    async def _cut_follower_off(self) -> None:
        await self._partition_manager(leader=False)

    async def _partition_manager(self, *, leader: bool) -> None:
        async with self._managers_busy:
            if manager := self._manager(leader=leader):
                self._cluster.log.partition(manager.name)
                await self._wait_fault_duration()
                self._cluster.log.heal_partition(manager.name)

    async def _depose_leader(self) -> None:
        async with self._managers_busy:
            self._cluster.depose_manager()

    async def _fill_log(self) -> None:
        async with self._managers_busy:
            if manager := self._manager(leader=True):
                self._cluster.log.set_full(manager.name, True)
                await self._wait_fault_duration()
                self._cluster.log.set_full(manager.name, False)
                self._cluster.engines.reset_deadline()

    def _manager(self, *, leader: bool) -> SimulatedManager | None:
        """Return the leader or a random follower, or None if there is no such manager."""
        present = self._cluster.log.leader
        fitting = [manager for manager in self._cluster.managers if (manager.name == present) == leader]
        return self._rng.choice(fitting) if fitting else None
