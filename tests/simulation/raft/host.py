"""A simulated host: its disk, its Raft process, and the faults that can affect them.

The process is a real `Node` on a `MemoryDisk`, ticked when a message arrives or a timer is due. Its clock advances during a
tick by the simulated disk latency, so messages sent after a slow sync leave after that sync.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from dataclasses import replace
from random import Random

from stackd.base.errors import StackdError
from stackd.raft.frame import RaftIdentity
from stackd.raft.membership import Membership
from stackd.raft.node import Node, NodeOutput, Settings
from stackd.raft.peers import Hello
from stackd.raft.restore import recover_disk
from stackd.raft.storage import StoredHistory, read_history
from stackd.raft.wal import WriteAheadLog
from tests.simulation.raft.clock import VirtualTime
from tests.simulation.raft.keys import PlainKeys
from tests.simulation.raft.machine import Machine
from tests.simulation.raft.network import Network, SimulatedPeers
from tests.support.raft.memory_disk import MemoryDisk, Operation, Step

CLUSTER = "simulated"


class Crash(BaseException):
    """A simulated crash. It derives from BaseException so that the code under test cannot catch it, like SIGKILL."""


class DiskFaults:
    """The current faults of a host's disk, applied before each disk operation."""

    def __init__(self, random: Random) -> None:
        self.sync_seconds = 0.0005
        self.error_chance = 0.0
        self.operations_until_crash: int | None = None
        self.spent_seconds = 0.0
        self._random = random

    def heal(self) -> None:
        self.sync_seconds, self.error_chance, self.operations_until_crash = 0.0005, 0.0, None

    def before(self, operation: Operation) -> None:
        if self.operations_until_crash is not None:
            self.operations_until_crash -= 1
            if self.operations_until_crash < 0:
                self.operations_until_crash = None
                raise Crash
        if operation.step in (Step.SYNC, Step.SYNC_NAMES):
            self.spent_seconds += self._random.uniform(0.5, 2.0) * self.sync_seconds
        if operation.step is not Step.REMOVE and self._random.random() < self.error_chance:
            raise OSError(errno.EIO, "input/output error")


class Host:
    """A simulated machine. `observe` receives the node's output after each tick, and may raise `Violation`."""

    def __init__(
        self,
        time: VirtualTime,
        network: Network,
        name: str,
        settings: Settings,
        initial: Membership,
        observe: Callable[[Host, NodeOutput], None],
    ) -> None:
        self.name = name
        self.node: Node | None = None
        self.machine = Machine(None)
        self.start_count = 0
        self.refusal: StackdError | None = None
        """The error from the last failed start."""
        self.disk_faults = DiskFaults(time.random(f"disk/{name}"))
        self.disk = MemoryDisk()
        self._snapshotting = False
        self.busy_until = self.down_until = 0.0
        self.retired = False
        self.is_from_old_epoch = False
        """True if the cluster was recovered without this host, which still belongs to the old epoch."""
        self.clock_rate = 1.0
        self.snapshot_padding_bytes = 0
        self.keys = PlainKeys()
        self.feature_level = settings.feature_level
        """Feature level of the host's software. A restart may change it."""
        self.highest_level = 0
        """Highest feature level that this host has ever run."""
        self._settings = settings
        self._initial = initial
        self._time = time
        self._network = network
        self._observe = observe
        self._random = time.random(f"host/{name}")
        self._identity = RaftIdentity(CLUSTER, name)
        self._peers: SimulatedPeers | None = None
        self._next_tick: float | None = None
        WriteAheadLog.create(self.disk, self.keys, self._identity)

    # -- The process

    def start(self) -> bool:
        """Start the process. Return False if it crashed or failed to start, which sets `refusal`."""
        self.start_count += 1
        self.highest_level = max(self.highest_level, self.feature_level)
        self.refusal = None
        self.disk.fail = self.disk_faults.before
        hello = Hello(node=self.name, cluster=CLUSTER, feature_level=self.feature_level)
        self._peers = self._network.join(hello, self.tick_soon, self._departure)
        node = Node(
            self.disk,
            self.keys,
            self._identity,
            self._peers,
            initial=self._initial,
            clock=self.clock,
            random=self._time.random(f"node/{self.name}/{self.start_count}"),
            settings=replace(self._settings, feature_level=self.feature_level),
        )
        try:
            self.machine = Machine(node.open())
        except StackdError as error:
            self.refusal = error
            self.end(silently=False)
            return False
        except Crash:
            self.end(silently=self._random.random() < 0.5)
            return False
        self.node = node
        self._snapshotting = False
        self._schedule_tick(0.0)
        return True

    def end(self, *, silently: bool) -> None:
        """Kill the process or, if `silently` is set, cut the machine's power. The disk keeps the data that would survive."""
        self.node = None
        self._next_tick = None
        self._network.leave(self.name, silently=silently)
        capacity_bytes = self.disk.capacity_bytes
        self.disk = self.disk.after_power_cut(self._random) if silently else self.disk.after_kill()
        self.disk.capacity_bytes = capacity_bytes

    def fill_disk(self, free_bytes: int) -> None:
        """Limit the disk to `free_bytes` of additional data."""
        self.disk.capacity_bytes = self.disk.used_bytes() + free_bytes

    def repair_disk(self) -> None:
        """Remove the disk's capacity limit, errors and delays."""
        self.disk.capacity_bytes = None
        self.disk_faults.heal()

    @property
    def has_bad_disk(self) -> bool:
        """Return True if disk writes can currently fail."""
        return self.disk.capacity_bytes is not None or self.disk_faults.error_chance > 0

    def rotate_key(self) -> None:
        """Switch to a new log key, and drop the keys that no file uses."""
        self.keys.rotate()
        if not self._snapshotting:  # the snapshot being written is still a temporary file
            self.keys.forget_unused(self.disk)

    def history(self) -> StoredHistory:
        """Read the snapshot and log from the disk of a stopped host."""
        return read_history(self.disk, self.keys, self._identity, self._initial)

    def recover(self) -> None:
        """Force this stopped member to be the cluster's only member, possibly crashing and retrying on the way."""
        self.disk_faults.operations_until_crash = self._random.choice([None, 0, 1, 2, 3])
        self.disk.fail = self.disk_faults.before
        try:
            recover_disk(self.disk, self.keys, self._identity, self._initial)
        except Crash:
            self.disk = self.disk.after_power_cut(self._random)
            recover_disk(self.disk, self.keys, self._identity, self._initial)
        self.disk_faults.heal()

    def close(self) -> None:
        """Stop the process cleanly."""
        if self.node is not None:
            node, self.node = self.node, None
            node.close()
            self.end(silently=False)

    def pause(self, seconds: float) -> None:
        """Suspend the process for `seconds`."""
        self.busy_until = max(self.busy_until, self._time.now + seconds)

    def clock(self) -> float:
        return (self._time.now + self.disk_faults.spent_seconds) * self.clock_rate

    def _departure(self) -> float:
        """Return the virtual time at which a message sent now leaves the host, including disk delays in this tick."""
        return self._time.now + self.disk_faults.spent_seconds

    def act(self, work: Callable[[], None]) -> bool:
        """Run `work` in the process, which stays busy for the disk time used. Return False if the process crashed."""
        self.disk_faults.spent_seconds = 0.0
        try:
            work()
        except Crash:
            self.end(silently=self._random.random() < 0.5)
            return False
        finally:
            self.busy_until = max(self.busy_until, self._time.now + self.disk_faults.spent_seconds)
            self.disk_faults.spent_seconds = 0.0
        return True

    # -- Ticks

    def tick_soon(self) -> None:
        """Schedule a tick almost immediately."""
        self._schedule_tick(self._random.uniform(0.0, 0.0005))

    def _schedule_tick(self, delay: float | None) -> None:
        """Ensure that the node is ticked within `delay` seconds."""
        if delay is None:
            return
        due = max(self._time.now + delay, self.busy_until)
        if self._next_tick is None or due < self._next_tick:
            self._next_tick = due
            self._time.at(due, lambda life=self.start_count: self._on_tick_due(life, due))

    def _on_tick_due(self, life: int, due: float) -> None:
        if self.node is None or life != self.start_count or self._next_tick != due:
            return
        self._next_tick = None
        if self._time.now < self.busy_until:
            self._schedule_tick(0.0)
        else:
            self.tick()

    def tick(self) -> None:
        """Tick the node once and pass its output to the observer."""
        node = self.node
        assert node is not None
        if self.act(node.tick):
            self._observe(self, node.take_output())
        if self.node is node:
            self._schedule_tick(node.due_in())

    # -- Snapshots, simulating a background thread

    def snapshot_if_due(self) -> None:
        node = self.node
        if node is None or self._snapshotting or not node.snapshot_due():
            return
        job = node.begin_snapshot(self.machine.index)
        if job is None:
            return
        self._snapshotting = True
        content = self.machine.snapshot(self.snapshot_padding_bytes)

        def write() -> None:
            self._run_in_background(node, lambda: job.snapshots.write(job.position, [content], job.membership), finish)

        def finish() -> None:
            self._run_in_background(node, lambda: node.finish_snapshot(job), end)

        def end() -> None:
            self._snapshotting = False

        self._time.after(self._random.uniform(0.0, 0.2), write)

    def _run_in_background(self, node: Node, work: Callable[[], None], then: Callable[[], None]) -> None:
        """Run one step of a background snapshot without blocking the node, then schedule `then`. A disk error aborts it."""
        busy_until = self.busy_until

        def attempt() -> None:
            try:
                work()
            except StackdError:
                self._snapshotting = False
                node.snapshot_failed()
            else:
                took = self.disk_faults.spent_seconds + self._random.uniform(0.0, 0.2)
                self._time.after(took, then)

        if self.node is node and self.act(attempt):
            self.busy_until = busy_until
