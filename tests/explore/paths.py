"""The world and the operations of a routed service whose entry node may lose its path to the other nodes."""

import asyncio
import math
from contextlib import asynccontextmanager
from unittest import mock

from msgspec.structs import replace

from stackd.agent.agent import Agent
from stackd.agent.options import HostOptions
from stackd.engine.state.nodes.features import CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE
from stackd.engine.state.routes.lookups import ENTRY_LABEL
from stackd.net.probes.paths import OVERLAY, PROBES_FEATURE, ProbePeers
from stackd.net.probes.tracker import ROUND_SECONDS, PathTracker
from tests.explore.operations import busiest_node, has_spare_node, operation, release
from tests.explore.simulated import SimulatedWorld
from tests.explore.world import ENTRY_NODE, NODES

PATH_OPERATIONS = {
    *("block-path", "block-entry", "open-paths", "flap", "blocked-release", "partition", "partitions", "restart-daemon"),
    *("good", "crash", "drain", "lose-node", "return-node", "new-leader"),
}
"""The operations that are tried on these shapes."""

SILENCE_SECONDS = 22
"""The 18 seconds after which a path is blocked, and the rounds in which both ends notice."""

VERDICT_SECONDS = 45
"""Longer than a path stays blocked after it has flapped, and than the paths of a node that has returned are in doubt."""


class SimulatedMonitor:
    """Stands in for an agent's `HostMonitor`. The real tracker judges the probes that the simulated network delivers."""

    repair_count = 0

    def __init__(self, world, node):
        self.peers = ProbePeers()
        self._world = world
        self._node = node
        self._tracker = PathTracker(OVERLAY)
        self._arrived = {}
        self._round = 0

    async def start(self, on_change):
        self._on_change = on_change
        self._world.monitors[self._node] = self
        self._timer = asyncio.get_running_loop().call_later(ROUND_SECONDS * self._node / len(NODES), self._run_round)

    async def close(self):
        self._timer.cancel()
        del self._world.monitors[self._node]

    def set_peers(self, peers):
        self.peers = peers

    def add_results(self, description):
        features = (*description.features, CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE, PROBES_FEATURE)
        return replace(description, features=features, paths=tuple(filter(None, [self._tracker.report])))

    def _run_round(self):
        self._timer = asyncio.get_running_loop().call_later(ROUND_SECONDS, self._run_round)
        if not self.peers.hosts:
            return
        self._round += 1
        for node, other in self._world.monitors.items():
            if other.peers.here in self.peers.hosts and self._world.delivers(self._node, node):
                other._arrived[self.peers.here] = self._round
        before = self._tracker.report
        self._tracker.record_round(self.peers.hosts, self._arrived, self._arrived)
        self._arrived = {}
        if self._tracker.report != before:
            self._on_change()


class PathWorld(SimulatedWorld):
    """Its nodes probe each other, and only one is an entry node. A partition also cuts a node's data path.

    `blocked` has the time since which a firewall has dropped the entry node's packets to each node, and `opened_at` the time
    at which it has last stopped doing so.
    """

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.monitors = {}
        self.blocked = {}
        self.opened_at = -math.inf
        for number, node in enumerate(self.cluster.nodes):
            node.address = f"10.0.0.{number + 1}"
            if number != ENTRY_NODE:
                node.labels = tuple(label for label in node.labels if label[0] != ENTRY_LABEL)

    @asynccontextmanager
    async def running(self):
        with mock.patch("tests.support.simulator.node.Agent", self._probing_agent):
            async with super().running():
                yield self

    def _probing_agent(self, node_id, *arguments, host):
        number = [node.id for node in self.cluster.nodes].index(node_id)
        return Agent(node_id, *arguments, host=HostOptions(data_dir=host.data_dir, monitor=SimulatedMonitor(self, number)))

    def delivers(self, sender, receiver):
        if sender == ENTRY_NODE and receiver in self.blocked:
            return False
        return self.cluster.nodes[sender].reachable and self.cluster.nodes[receiver].reachable

    def is_behind_firewall(self, process):
        return process.node in self.blocked

    def block(self, nodes):
        for node in nodes:
            self.blocked.setdefault(node, self.now())

    def open_paths(self):
        self.blocked = {}
        self.opened_at = self.now()

    async def restart_daemon(self, node):
        await self.cluster.kill_agent(self.cluster.nodes[node])
        self.cluster.start_agent(self.cluster.nodes[node])


def path_operation(name, when=lambda run: True):
    return operation(name, lambda run: run.shape.has_probes and when(run))


def _is_open(run):
    return not run.world.blocked


@path_operation("block-path", _is_open)
async def block_busiest_node(run):
    run.world.block([busiest_node(run)])
    run.expect_effects_within(SILENCE_SECONDS)


@path_operation("block-entry", lambda run: len(run.world.blocked) < len(NODES) - 1)
async def block_all_nodes(run):
    run.world.block(node for node in NODES if node != ENTRY_NODE)
    run.expect_effects_within(SILENCE_SECONDS)


@path_operation("blocked-release", _is_open)
async def release_behind_blocked_paths(run):
    """Commit a good build once the probes have found that the entry node reaches no other."""
    await block_all_nodes(run)
    await run.wait(SILENCE_SECONDS)
    await release(run, "good")


@path_operation("open-paths", lambda run: run.world.blocked)
async def open_paths(run):
    run.world.open_paths()
    run.expect_effects_within(VERDICT_SECONDS)


@path_operation("flap", _is_open)
async def flap(run):
    """Block a path twice for long enough to be noticed, and leave it open."""
    node = busiest_node(run)
    for _ in range(2):
        await run.wait(4)
        run.world.block([node])
        await run.wait(SILENCE_SECONDS)
        await open_paths(run)


@path_operation("partitions", has_spare_node)
async def cut_off_twice(run):
    """Separate a node from all others twice, so that its paths flap. The second time is still going on afterwards."""
    node = busiest_node(run)
    for wait_seconds in (SILENCE_SECONDS + 10, 0):
        run.notify("node_left", node)
        run.world.cut_off(node, SILENCE_SECONDS)
        await run.wait(wait_seconds)
    run.expect_effects_within(SILENCE_SECONDS + VERDICT_SECONDS)


@path_operation("restart-daemon")
async def restart_daemon(run):
    await run.world.restart_daemon(busiest_node(run))
    run.expect_effects_within(SILENCE_SECONDS)
