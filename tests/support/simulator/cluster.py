"""A simulated cluster built from one seed: managers on a consensus model, and agents on fake hosts.

Writers, the engine, stores, dispatchers, status intake, agents and task runners are the real code. Only time, disks, the
network and containers are simulated. The state and the transition are checked after each applied log entry; a violation is
recorded with its time and fails the run. Processes are killed, never shut down gracefully.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from typing import Any

from stackd.base.errors import StackdError, Unavailable
from stackd.base.ids import NodeId, new_id
from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import ApplyStacks, Input, RaiseLevel, Reply
from stackd.engine.slots.releases.manifest_retention import contents_of
from stackd.engine.state.store import Store
from stackd.engine.state.values import SYSTEM, Owner
from stackd.engine.state.view import View
from stackd.engine.step import Decision
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.staging import deploy, prepare
from stackd.security.keys import KEY_BYTES, RootKey
from stackd.spec.stack import StackSpec
from tests.support.raft.ensemble import Ensemble, EnsembleTiming
from tests.support.simulator.checker import Checker, differing_tables
from tests.support.simulator.convergence import find_convergence_gaps
from tests.support.simulator.engine_failures import EngineFailureChecker
from tests.support.simulator.fencing import FencingChecker
from tests.support.simulator.host import FakeHost
from tests.support.simulator.manager import SimulatedManager
from tests.support.simulator.node import SimulatedNode
from tests.support.simulator.volume_data import VolumeDataChecker
from tests.support.state_checks import check_state

PACE = EnsembleTiming(commit_seconds=0.001, lag_seconds=(0.0, 0.3), snapshot_entries=60)
"""Timing of the simulated Raft cluster. Snapshots are frequent, so that a restart usually loads a snapshot and then replays a
log.
"""

COMMAND_TIMEOUT_SECONDS = 30.0
"""Timeout after which a command is assumed to have gone to a crashed manager."""

RETRY_DELAY_SECONDS = 0.5
"""Delay before retrying a command that did not reach the leader."""

MISDIRECTED_SHARE = 0.1
"""Fraction of commands that are sent to a random manager instead of the leader."""


class Violation(AssertionError):
    """The simulated cluster violated an invariant. The message includes the seed that reproduces the violation."""


class SimulatedCluster:
    """Simulated managers and nodes, with invariant checkers attached.

    Use as `async with SimulatedCluster(seed).running() as cluster`, in virtual time. `decided` counts the orchestrator's
    actions by their reason.
    """

    def __init__(self, seed: int, *, nodes: int = 3, managers: int = 1, pace: EnsembleTiming = PACE) -> None:
        self.seed = seed
        self.decided: Counter[str] = Counter()
        self.key = RootKey(bytes(KEY_BYTES))
        self.checker = Checker(Store().view)
        names = [f"manager-{n}" for n in range(1, managers + 1)]
        self.log = Ensemble(names, self.make_rng("consensus"), pace)
        self.managers = [SimulatedManager(name, self.log, self.make_rng(name), self.key) for name in names]
        ids = self.make_rng("ids")
        self.nodes = [self._make_node(f"host-{n}", NodeId(new_id(ids))) for n in range(1, nodes + 1)]
        self.fences = FencingChecker([node.host for node in self.nodes])
        self.data = VolumeDataChecker([node.host for node in self.nodes])
        self.engines = EngineFailureChecker({node.id: node.host for node in self.nodes})
        self.checker.observers += [self.fences.observe, self.data.observe, self.engines.observe]
        self._clients = self.make_rng("clients")
        self._group: asyncio.TaskGroup | None = None

    def make_rng(self, purpose: str) -> random.Random:
        """Return a separate random generator for `purpose`, so that an extra draw doesn't affect other generators."""
        return random.Random(f"{self.seed}/{purpose}")

    def _make_node(self, hostname: str, node_id: NodeId) -> SimulatedNode:
        latency = self.make_rng(f"{hostname}/latency")
        return SimulatedNode(
            node_id,
            FakeHost(hostname, self.make_rng(hostname)),
            self.managers,
            self.make_rng(f"{hostname}/agent"),
            lambda: latency.uniform(0.0005, 0.02),
        )

    @asynccontextmanager
    async def running(self, *, late: int = 0, upgraded_within: float = 0.0) -> AsyncIterator[SimulatedCluster]:
        """Run the simulated cluster for the duration of the block, then kill all its processes.

        The last `late` nodes are not started. The cluster begins at the previous release's feature level, and reaches this
        one's at a random time within `upgraded_within` seconds, as in a rolling upgrade. Raises Violation if any invariant
        check failed.
        """
        async with asyncio.TaskGroup() as group:
            self._group = group
            for manager in self.managers:
                await self.start_manager(manager)
            for node in self.nodes[: len(self.nodes) - late]:
                self.start_agent(node)
            upgrade = self._spawn(self._finish_upgrade(upgraded_within), "upgrade")
            try:
                if not upgraded_within:
                    await upgrade
                await self.wait_converged()
                yield self
                self.require_equal_states()
            finally:
                await _kill(upgrade)
                for node in self.nodes:
                    await self.kill_agent(node)
                for manager in self.managers:
                    await self.kill_manager(manager)
        self.require_no_violations()

    async def _finish_upgrade(self, within: float) -> None:
        await asyncio.sleep(self.make_rng("upgrade").uniform(0, within))
        while True:
            try:
                await self.leader.writer.submit(RaiseLevel(level=FEATURE_LEVEL))
                return
            except StackdError:
                await asyncio.sleep(RETRY_DELAY_SECONDS)

    # Starting and killing managers

    @property
    def leader(self) -> SimulatedManager:
        """Return the current leader. Raises Unavailable if there is none."""
        for manager in self.managers:
            if manager.leads and manager.name == self.log.leader:
                return manager
        raise Unavailable("simulation.leader.none", "the cluster has no leader")

    @property
    def view(self) -> View:
        """Return the leader's view of the cluster state. Raises Unavailable if there is no leader."""
        return self.leader.writer.view

    async def start_manager(self, manager: SimulatedManager | None = None) -> None:
        """Start a manager (by default the first) from the state on its disk."""
        manager = manager or self.managers[0]
        manager.process = self._spawn(manager.run(self.checker.check_entry, self._record_decision), manager.name)
        while not manager.is_running:
            await asyncio.sleep(0)

    async def kill_manager(self, manager: SimulatedManager | None = None) -> None:
        """Kill a manager (by default the leader) as SIGKILL would. Agents see their connections break."""
        manager = manager or self.leader
        manager.crash()
        await _kill(manager.process)
        manager.process = None

    def depose_manager(self) -> None:
        """Force a leader election. A single manager is re-elected immediately, in a new Raft term."""
        self.log.depose()

    def _record_decision(self, decision: Decision) -> None:
        self.decided.update(decision.reasons.values())
        self.checker.record_decision(decision)

    # Starting and killing agents

    def start_agent(self, node: SimulatedNode) -> None:
        """Start a node's agent from the state on its host. The first start joins the node to the cluster."""
        node.joined = True
        node.process = self._spawn(node.agent().run(), f"agent {node.host.hostname}")

    async def kill_agent(self, node: SimulatedNode) -> None:
        """Kill a node's agent as SIGKILL would. The host's containers keep running."""
        process, node.process = node.process, None
        await _kill(process)
        if node.wire:
            node.wire.cut()

    # Commands

    async def submit(self, command: Input) -> Reply:
        """Submit a command to the leader, retrying until it replies."""
        return await self._call_with_retry(lambda writer: writer.submit(command))

    async def submit_all(self, commands: Sequence[Input]) -> tuple[Reply, ...]:
        """Submit several commands to the simulated leader as one batch, which the orchestrator processes in a single pass."""
        return await self._call_with_retry(lambda writer: writer.submit_all(commands))

    async def deploy(self, *stacks: StackSpec, label: str = "", prune: tuple[str, ...] = (), reverts: bool = False) -> Reply:
        """Deploy stacks to the simulated cluster, as a sync from a git repository would."""
        prepared = prepare([(stack, Owner()) for stack in stacks], self.key)
        command = ApplyStacks(
            label=label or f"at {asyncio.get_running_loop().time():.3f}",
            stacks=prepared.manifests,
            principal=SYSTEM,
            prune=prune,
            reverts=reverts,
        )
        return await self._call_with_retry(lambda writer: deploy(writer, prepared, command))

    async def _call_with_retry[T](self, request: Callable[[Writer], Awaitable[T]]) -> T:
        while True:
            try:
                async with asyncio.timeout(COMMAND_TIMEOUT_SECONDS):
                    return await request(self._pick_manager().writer)
            except StackdError, TimeoutError:
                await asyncio.sleep(RETRY_DELAY_SECONDS)

    def _pick_manager(self) -> SimulatedManager:
        return self._clients.choice(self.managers) if self._clients.random() < MISDIRECTED_SHARE else self.leader

    # Invariants

    def require_no_violations(self) -> None:
        """Raise Violation if any checker has recorded an invariant violation."""
        found = [
            *self.checker.findings,
            *self.fences.findings,
            *self.data.findings,
            *self.engines.findings,
            *self._started_twice(),
        ]
        if found:
            raise Violation(f"seed {self.seed}: " + "; ".join(found[:10]))

    def require_equal_states(self) -> None:
        """Raise Violation unless each manager's state is valid, and identical on managers at the same log index."""
        seen: dict[int, tuple[str, View]] = {}
        for manager in self.managers:
            if manager.is_running:
                view = manager.writer.view
                self.checker.findings += check_state(view)
                name, other = seen.setdefault(view.index, (manager.name, view))
                self.checker.findings += [
                    f"{manager.name} and {name} differ in {table}" for table in differing_tables(view, other)
                ]
        self.require_no_violations()

    def require_nothing_left(self) -> None:
        """Check that nothing remains in the cluster state or on a host after all stacks were removed, and raise Violation
        otherwise.

        Specs and blobs that the deployment history still refers to may remain.
        """
        view = self.view
        tables = ("stacks", "services", "tasks", "statuses", "rollouts", "endpoints", "network_statuses", "replica_containers")
        left = [f"{len(getattr(view, name))} {name}" for name in tables if len(getattr(view, name, ()))]
        kept = [row.stack for row in view.manifests.values()]
        specs = {row.digest for row in view.specs.values()} - {one.spec for stack in kept for one in stack.services}
        blobs = {row.digest for row in view.blobs.values()} - {digest for stack in kept for digest in contents_of(view, stack)}
        left += [f"{len(rows)} {name}" for name, rows in (("specs", specs), ("blobs", blobs)) if rows]
        left += [
            f"{len(node.host.containers)} containers on {node.host.hostname}" for node in self.nodes if node.host.containers
        ]
        self.checker.findings += [f"left over: {what}" for what in left]
        self.require_no_violations()

    def _started_twice(self) -> list[str]:
        return [
            f"task {task_id} was started {count} times on {node.host.hostname}"
            for node in self.nodes
            for task_id, count in node.host.starts.items()
            if count > 1
        ]

    async def wait_for_nodes(self) -> None:
        """Wait until every simulated node whose agent has been started is recorded in the cluster state. Raises Violation on
        timeout.
        """
        try:
            async with asyncio.timeout(2 * COMMAND_TIMEOUT_SECONDS):
                while not self._all_known():
                    await asyncio.sleep(0.25)
        except TimeoutError:
            raise Violation(f"seed {self.seed}: timed out waiting for all joined nodes to appear in the store") from None

    def _all_known(self) -> bool:
        try:
            return all(node.id in self.view.nodes for node in self.nodes if node.joined)
        except Unavailable:
            return False

    async def wait_converged(self, seconds: float = 600.0) -> None:
        """Wait until the cluster converges. On timeout, raise Violation with the remaining differences."""
        try:
            async with asyncio.timeout(seconds):
                while self.convergence_gaps():
                    await asyncio.sleep(0.25)
        except TimeoutError:
            self.require_no_violations()
            raise Violation(f"seed {self.seed}: cluster did not converge: " + "; ".join(self.convergence_gaps()[:10])) from None

    def convergence_gaps(self) -> list[str]:
        """Describe how the managers' records and the simulated hosts' containers still differ from the desired state. An empty
        list means that the cluster has converged.
        """
        try:
            return find_convergence_gaps(self.view, {node.id: node.host for node in self.nodes if node.joined})
        except Unavailable as error:
            return [error.message]

    def _spawn(self, process: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        if self._group is None:
            raise RuntimeError("the cluster is not running")
        return self._group.create_task(process, name=name)


async def _kill(process: asyncio.Task[None] | None) -> None:
    """Cancel the asyncio task of a simulated process, without a graceful shutdown."""
    if process is not None:
        process.cancel()
        await asyncio.wait((process,))
