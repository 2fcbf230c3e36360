"""Fault injection for chaos runs: killed, paused and partitioned daemons, full disks, clock jumps, and a killed or hung
dockerd.

Faults start one at a time, but may overlap.
"""

from __future__ import annotations

import asyncio
import random
import signal
import time
from collections.abc import Awaitable, Callable, Iterable

from stackd.api.control.service import NODES
from stackd.api.rpc.method import Empty
from stackd.api.transport.client import Client
from stackd.base.errors import StackdError
from tests.chaos.cluster.recorder import Recorder
from tests.chaos.cluster.testbed import ChaosTestbed
from tests.support.hosts.cluster import ClusterNode
from tests.support.hosts.small_disks import full_disk

REQUEST_TIMEOUT_SECONDS = 1.0
LONG_OUTAGE_SECONDS = 20.0
"""Duration of a long outage, in seconds. It exceeds the time after which an unreachable node is marked down."""
DOWN_AFTER_SECONDS = 10.0
"""The shortest silence after which a node is marked down, and its tasks are replaced (semantics 16)."""
RETURN_SECONDS_MAX = 90.0
"""How long a killed daemon's return is followed. The checks after the phase report one that doesn't return."""


class FaultInjector:
    """Injects random faults into the cluster. All choices come from the seeded generator, except which node is the leader."""

    def __init__(self, testbed: ChaosTestbed, recorder: Recorder, rng: random.Random) -> None:
        self._testbed = testbed
        self._recorder = recorder
        self._rng = rng
        self._active: set[asyncio.Task[None]] = set()
        self._partitioned_until = 0.0
        self._dockerd_is_down = False
        self._kinds: dict[str, tuple[int, Callable[[], Awaitable[None]]]] = {
            "kill": (10, self._kill),
            "kill-managers": (1, self._kill_managers),
            "pause": (4, self._pause),
            "pull": (4, self._disconnect),
            "one-way": (2, self._block),
            "clock": (3, self._set_clock),
            "full-disk": (3, self._fill_disk),
        }
        if testbed.engine is not None:
            self._kinds["kill-engine"] = (1, self._kill_engine)
            self._kinds["hang-engine"] = (1, self._hang_engine)

    async def run(self, until_time: float) -> None:
        """Inject faults until the monotonic time `until_time`, then wait for all of them to end.

        Faults are less frequent on a slow machine. A daemon needs time to recover before the next one, or only startup is
        tested.
        """
        weights = [weight for weight, _ in self._kinds.values()]
        while time.monotonic() < until_time:
            await self._testbed.measure_slowness()
            await asyncio.sleep(self._rng.uniform(1.0, 4.0) * self._testbed.slowness)
            self._raise_task_errors()
            self._testbed.check_daemons()
            kind = self._rng.choices(list(self._kinds), weights)[0]
            await self._kinds[kind][1]()
            self._recorder.count(kind)
        if self._active:
            await asyncio.wait(self._active)
            self._raise_task_errors()

    def _raise_task_errors(self) -> None:
        for task in [task for task in self._active if task.done()]:
            self._active.discard(task)
            task.result()

    async def _victim(self) -> ClusterNode:
        """Choose the node for the next fault: the leader half of the time, if it is known, and otherwise a random node."""
        if self._rng.random() < 0.5:
            leader = await asyncio.to_thread(leader_of, self._managers())
            if leader is not None and leader.is_running:
                self._recorder.count("leader-hit")
                return leader
        return self._rng.choice([node for node in self._testbed.nodes if node.is_running])

    def _managers(self) -> list[ClusterNode]:
        return [node for node in self._testbed.nodes if node.name in self._recorder.managers()]

    async def _kill(self) -> None:
        victim = await self._victim()
        seconds = self._rng.uniform(0.1, 4.0)
        self._recorder.log(f"kill {victim.name} for {seconds:.1f} s")
        self._testbed.kill(victim)
        self._undo_later(seconds, lambda: self._testbed.restart(victim))
        self._active.add(asyncio.create_task(self._follow_outage(victim)))

    async def _follow_outage(self, node: ClusterNode) -> None:
        """Record a long outage if a killed daemon takes that long to get a new session, as it can on a busy machine."""
        killed_at = time.monotonic()
        is_back = False
        while not is_back and time.monotonic() < killed_at + RETURN_SECONDS_MAX:
            await asyncio.sleep(0.5)
            is_back = await asyncio.to_thread(lambda: not node.waiting_for)
            if time.monotonic() > killed_at + DOWN_AFTER_SECONDS:
                self._recorder.note_long_outage(node.name)

    async def _kill_managers(self) -> None:
        managers = self._managers()
        self._recorder.log(f"kill all managers: {' '.join(node.name for node in managers)}")
        for node in managers:
            self._testbed.kill(node)
        for node in managers:
            self._testbed.restart(node)

    async def _pause(self) -> None:
        victim = await self._victim()
        seconds = self._rng.uniform(0.5, 8.0)
        self._recorder.log(f"pause {victim.name} for {seconds:.1f} s")
        victim.signal(signal.SIGSTOP)
        pid = victim.pid
        self._undo_later(seconds, lambda: _resume(victim, pid))

    async def _disconnect(self) -> None:
        victim = await self._victim()
        seconds = self._rng.choice((1.0, 4.0, LONG_OUTAGE_SECONDS))
        if time.monotonic() < self._partitioned_until:
            seconds = min(seconds, 4.0)  # two long partitions at once could leave the cluster without a quorum
        self._partitioned_until = max(self._partitioned_until, time.monotonic() + seconds)
        self._recorder.log(f"disconnect {victim.name} from the network for {seconds:.0f} s")
        self._testbed.cluster.network.disconnect(victim.host_of)

        def plug() -> None:
            if seconds >= LONG_OUTAGE_SECONDS:
                self._recorder.note_long_outage(victim.name)
            self._testbed.cluster.network.reconnect(victim.host_of)

        self._undo_later(seconds, plug)

    async def _block(self) -> None:
        one, other = self._rng.sample(list(self._testbed.nodes), 2)
        seconds = self._rng.uniform(1.0, 8.0)
        self._recorder.log(f"drop packets from {one.name} to {other.name} for {seconds:.1f} s")
        self._testbed.cluster.network.block(one.host_of, other.host_of)
        self._undo_later(seconds, lambda: self._testbed.cluster.network.unblock(other.host_of))

    async def _set_clock(self) -> None:
        victim = await self._victim()
        off, seconds = self._rng.choice((-300.0, -20.0, -2.0, 2.0, 20.0, 300.0)), self._rng.uniform(1.0, 10.0)
        self._recorder.log(f"shift the clock of {victim.name} by {off:.0f} s for {seconds:.1f} s")
        self._testbed.set_clock(victim, off)
        self._undo_later(seconds, lambda: self._testbed.set_clock(victim, 0))

    async def _fill_disk(self) -> None:
        victim = await self._victim()
        seconds = self._rng.uniform(0.5, 4.0)
        self._recorder.log(f"fill the disk of {victim.name} for {seconds:.1f} s")

        async def fill() -> None:
            with full_disk(victim.data):
                await asyncio.sleep(seconds)

        self._active.add(asyncio.create_task(fill()))

    async def _kill_engine(self) -> None:
        """Kill dockerd and restart it later. Do nothing if it has not recovered from the previous fault."""
        engine, seconds = self._testbed.engine, self._rng.uniform(0.5, 3.0)
        assert engine is not None
        if self._dockerd_is_down:
            return

        def revive() -> None:
            engine.revive()
            self._dockerd_is_down = False

        self._dockerd_is_down = True
        self._recorder.log(f"kill dockerd for {seconds:.1f} s")
        await asyncio.to_thread(engine.kill)
        self._undo_later(seconds, revive)

    async def _hang_engine(self) -> None:
        """Pause dockerd with SIGSTOP, either briefly or for long enough that its node loses its tasks."""
        engine, seconds = self._testbed.engine, self._rng.choice((4.0, LONG_OUTAGE_SECONDS))
        assert engine is not None
        if self._dockerd_is_down:
            return

        def resume() -> None:
            if seconds >= LONG_OUTAGE_SECONDS:
                self._recorder.note_long_outage(self._testbed.nodes[-1].name)
            engine.signal(signal.SIGCONT)
            self._dockerd_is_down = False

        self._dockerd_is_down = True
        self._recorder.log(f"pause dockerd for {seconds:.0f} s")
        engine.signal(signal.SIGSTOP)
        self._undo_later(seconds, resume)

    def _undo_later(self, seconds: float, undo: Callable[[], object]) -> None:
        async def wait() -> None:
            await asyncio.sleep(seconds)
            await asyncio.to_thread(undo)

        self._active.add(asyncio.create_task(wait()))


def _resume(node: ClusterNode, pid: int) -> None:
    """Resume a paused daemon, unless it was killed in the meantime."""
    if node.is_running and node.pid == pid:
        node.resume()


def leader_of(nodes: Iterable[ClusterNode]) -> ClusterNode | None:
    """Return the first of the nodes that reports itself as leader, or None."""
    for node in nodes:
        if not node.is_running:
            continue
        try:
            with Client(node.host, timeout_seconds=REQUEST_TIMEOUT_SECONDS) as client:
                if any(one.self_ and one.manager_status == "leader" for one in client.call(NODES, Empty()).items):
                    return node
        except StackdError:
            pass  # the node is not a manager, or is unreachable
    return None
