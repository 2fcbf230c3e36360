"""The environment of a chaos run: hosts with one daemon each, small disks, adjustable clocks and one real dockerd."""

from __future__ import annotations

import contextlib
import os
import random
import shutil
import struct
import time
from collections.abc import Iterator, Sequence, Set
from dataclasses import dataclass, field
from pathlib import Path

from tests.chaos.cluster.commands import COMMAND_SECONDS, CommandResult, command
from tests.chaos.cluster.recorder import Recorder, Violation
from tests.chaos.cluster.start_records import start_records
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of
from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd
from tests.support.hosts.small_disks import small_disk
from tests.support.images.rootfs import busybox_archive

MANAGERS = 3
NODES = 5
ENGINE_NODE = NODES - 1
"""Index of the node that runs its tasks on dockerd. The other nodes use the process executor."""
IMAGE = "chaos:1"
DISK = "64m"
WRONG_CLOCK = Path(__file__).parents[2] / "support" / "wrong_clock"
BASELINE_SECONDS = 0.6
"""Duration of a help command on a machine of normal speed while all daemons run. It is the reference for `slowness`."""
SLOWNESS_MAX = 5.0


@dataclass
class ChaosTestbed:
    """The cluster of a chaos run, with its files under `directory`.

    `records` is the directory where tasks write their start records. `down` has the nodes whose daemon was killed on purpose.
    """

    cluster: Cluster
    engine: PrivateDockerd | None
    directory: Path
    records: Path
    down: set[str] = field(default_factory=set)
    is_closing: bool = False
    """True once teardown has begun. Daemons are then no longer restarted."""
    slowness: float = 1.0
    """Factor by which the machine is currently slower than normal. Timeouts are multiplied by it."""

    @property
    def nodes(self) -> Sequence[ClusterNode]:
        return self.cluster.nodes

    async def command(self, node: ClusterNode, *arguments: str) -> CommandResult:
        """Run a stackd command against a node, with a timeout scaled by the machine's slowness."""
        return await command(node, *arguments, seconds=COMMAND_SECONDS * self.slowness)

    def random_node(self, names: Set[str], rng: random.Random) -> ClusterNode:
        """Return a random node among those with the given names."""
        return rng.choice([node for node in self.nodes if node.name in names])

    async def measure_slowness(self) -> None:
        """Update `slowness` by timing a help command, which contacts no daemon."""
        began = time.monotonic()
        await command(self.nodes[0], "version", "--help", seconds=COMMAND_SECONDS * SLOWNESS_MAX)
        now = (time.monotonic() - began) / BASELINE_SECONDS
        self.slowness = min(max((self.slowness + now) / 2, 1.0), SLOWNESS_MAX)

    def set_clock(self, node: ClusterNode, seconds: float) -> None:
        """Offset the node's clock from real time by `seconds`."""
        with _clock(node).open("r+b") as file:  # don't truncate: a daemon that has the file mapped would get SIGBUS
            file.write(struct.pack("<q", int(seconds * 1e9)))

    def kill(self, node: ClusterNode) -> None:
        """Kill the node's daemon. It stays down until `restart` is called."""
        self.down.add(node.name)
        if node.is_running:
            node.kill()

    def restart(self, node: ClusterNode) -> None:
        if not node.is_running and not self.is_closing:
            node.start_soon()
        self.down.discard(node.name)

    def heal(self) -> None:
        """Reconnect all hosts, reset all clocks, and restart dockerd and any stopped daemon."""
        self.cluster.network.heal()
        for node in self.nodes:
            self.set_clock(node, 0)
        if self.engine is not None:
            self.engine.revive()
        for node in self.nodes:
            self.restart(node)

    def check_daemons(self) -> None:
        """Raise Violation if a daemon has exited without being killed by a fault."""
        for node in self.nodes:
            if node.name not in self.down and not node.is_running:
                raise Violation(f"the daemon of {node.name} exited unexpectedly with code {node.exit_code}")


@contextlib.contextmanager
def chaos_testbed(directory: Path, *, with_engine: bool) -> Iterator[ChaosTestbed]:
    """Start a cluster of NODES nodes with MANAGERS managers, wait until it is ready, and remove it on exit."""
    records = directory / "records"
    records.mkdir()
    with contextlib.ExitStack() as stack:
        stack.enter_context(start_records(records))
        for number in range(NODES):
            stack.enter_context(small_disk(directory / f"node{number + 1}" / "data", DISK))
        engine = stack.enter_context(private_dockerd(hostname=f"node{NODES}")) if with_engine else None
        if engine is not None:
            engine.import_image(IMAGE, busybox_archive())
        engines = [*[None] * ENGINE_NODE, engine]
        cluster = stack.enter_context(cluster_of(NODES, engines=engines, home=directory, started=False))
        testbed = ChaosTestbed(cluster, engine, directory, records)
        for node in cluster.nodes:
            _clock(node).write_bytes(bytes(8))
            path = os.pathsep.join(filter(None, (str(WRONG_CLOCK), os.environ.get("PYTHONPATH"))))
            node.environment = {"PYTHONPATH": path, "WRONG_CLOCK": str(_clock(node))}
        cluster.start()
        cluster.form(MANAGERS)
        try:
            yield testbed
        finally:
            testbed.is_closing = True


def _clock(node: ClusterNode) -> Path:
    return node.home / "clock"


def keep_logs(cluster: Cluster, recorder: Recorder, logs: Path) -> None:
    logs.mkdir(parents=True, exist_ok=True)
    (logs / "timeline.log").write_text("\n".join([*recorder.timeline, ""]))
    for node in cluster.nodes:
        shutil.copyfile(node.log, logs / f"{node.name}.log")
