"""A drop-in replacement for the `tests.support.raft.ensemble.Ensemble` model that runs a real `Node` for each member.

The nodes run on the simulation's event loop in virtual time, and messages arrive instantly and in order. Partitions, full disks
and leadership changes affect them as they would real members. Half of all crashes are power failures, which lose unsynced data.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Callable, Mapping, Sequence

from stackd.base.errors import StackdError, Unavailable
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.records import pairs
from stackd.raft.channel import Broadcast, Channel
from stackd.raft.consensus import InstalledSnapshot, Leadership, SnapshotView
from stackd.raft.entry import Entry, StorageFailed
from stackd.raft.frame import RaftIdentity
from stackd.raft.membership import Membership
from stackd.raft.node import Node
from stackd.raft.peers import Connected, Disconnected, Hello, PeerEvent, Received
from stackd.raft.settings import Settings
from stackd.raft.ticket import Ticket
from stackd.raft.wal import WriteAheadLog
from tests.support.builders.raft import SEALER
from tests.support.raft.ensemble import EnsembleTiming
from tests.support.raft.memory_disk import MemoryDisk

CLUSTER = "simulated"

HEARTBEAT_SECONDS = 0.5
"""A heartbeat interval several times the default, because a run spans minutes of virtual time and is mostly heartbeats."""


class NodeEnsemble:
    """A cluster of real Raft nodes and the in-memory streams between them."""

    def __init__(self, names: Sequence[str], rng: random.Random, timing: EnsembleTiming) -> None:
        self.names = names
        self.rng = rng
        self.failures: list[str] = []
        """Errors of members that stopped unexpectedly. Tests require this list to stay empty."""
        self.settings = Settings(
            heartbeat_seconds=HEARTBEAT_SECONDS,
            election_min_seconds=4 * HEARTBEAT_SECONDS,
            election_max_seconds=9 * HEARTBEAT_SECONDS,
            snapshot_entries=timing.snapshot_entries,
            kept_entries=timing.snapshot_entries // 3,
        )
        self.initial = Membership(epoch=0, voters=pairs({name: f"{name}:1" for name in names}), feature_level=FEATURE_LEVEL)
        self.disks = {name: MemoryDisk() for name in names}
        for name in names:
            WriteAheadLog.create(self.disks[name], SEALER, RaftIdentity(CLUSTER, name))
        self._members: dict[str, NodeMember] = {}
        self._partitioned: set[str] = set()
        self._full: set[str] = set()

    def member(self, name: str) -> NodeMember:
        """Create a new instance of a Raft member, with the disk that its previous instance left."""
        member = self._members[name] = NodeMember(self, name)
        return member

    @property
    def leader(self) -> str:
        """Return the name of the leader with the highest term, or "" if there is none."""
        leaders = [(member.term, name) for name, member in self._members.items() if member.leads]
        return max(leaders)[1] if leaders else ""

    @property
    def last_index(self) -> int:
        return max(member.node.commit_index for member in self._members.values())

    def partition(self, name: str) -> None:
        """Partition a member from all other members."""
        self._partitioned.add(name)
        self.connect()

    def heal_partition(self, name: str) -> None:
        """Reconnect a partitioned Raft member to the other members."""
        self._partitioned.discard(name)
        self.connect()

    def set_full(self, name: str, full: bool) -> None:
        """Make all writes to a member's disk fail, or succeed again."""
        (self._full.add if full else self._full.discard)(name)
        self.disks[name].capacity_bytes = 0 if full else None

    def depose(self, successor: str = "") -> None:
        """Ask the leader to transfer leadership. A sole member remains the leader."""
        if self.leader:
            member = self._members[self.leader]
            member.submit(lambda: member.node.transfer_leadership(successor)).cancel()  # the result is ignored

    def campaign(self, name: str) -> None:
        """Make a member start an election now."""
        self._members[name].campaign()

    # -- Used by the members

    def connect(self) -> None:
        """Connect the pairs of members that can reach each other, and disconnect the others."""
        for at, one in enumerate(self.names):
            for other in self.names[at + 1 :]:
                ends = [self._members.get(one), self._members.get(other)]
                can_be = all(end is not None and end.is_open for end in ends) and not {one, other} & self._partitioned
                for end, peer in zip(ends, (other, one), strict=True):
                    if end is not None:
                        end.set_stream(peer, is_up=can_be)

    def send(self, sender: str, receiver: str, message: bytes) -> None:
        self._members[receiver].push_event(Received(sender, message))

    def on_crash(self, name: str, disk: MemoryDisk) -> None:
        """Keep a crashed member's disk for its next instance, and close its streams."""
        self.disks[name] = disk.after_power_cut(self.rng) if self.rng.random() < 0.5 else disk.after_kill()
        self.set_full(name, name in self._full)
        self.connect()


class NodeMember:
    """A simulated Raft member from start to crash. It implements `Consensus` on top of a real Raft `Node`, and is also that
    node's `Peers` transport.
    """

    def __init__(self, ensemble: NodeEnsemble, name: str) -> None:
        self.name = name
        self.is_open = False
        self._ensemble = ensemble
        self._disk = ensemble.disks[name]
        self._events: list[PeerEvent] = []
        self._streams: set[str] = set()
        self._futures: dict[Ticket, asyncio.Future[int]] = {}
        self._committed: Channel[Entry | InstalledSnapshot] = Channel()
        self._role = Broadcast(Leadership(0, is_leader=False))
        self._next: asyncio.Handle | None = None
        loop = asyncio.get_running_loop()
        self.node = Node(
            self._disk,
            SEALER,
            RaftIdentity(CLUSTER, name),
            self,
            initial=ensemble.initial,
            clock=loop.time,
            random=random.Random(ensemble.rng.random()),
            settings=ensemble.settings,
        )

    @property
    def leads(self) -> bool:
        """Return True if the member believes that it is the leader."""
        return self.is_open and self._role.current.is_leader

    @property
    def term(self) -> int:
        return self.node.term

    @property
    def has_live_leader(self) -> bool:
        return bool(self.known_leader)

    @property
    def known_leader(self) -> str:
        return self.node.leader if self.is_open else ""

    # -- The Consensus interface

    async def start(self) -> bytes | None:
        content = self.node.open()
        self.is_open = True
        self._ensemble.connect()
        self._tick()
        return content

    async def propose(self, data: bytes, term: int) -> int:
        return await self.submit(lambda: self.node.propose(data, term))

    async def read_barrier(self) -> int:
        return await self.submit(self.node.read)

    def leadership(self) -> AsyncIterator[Leadership]:
        return self._role.subscribe()

    def committed(self) -> AsyncIterator[Entry | InstalledSnapshot]:
        return self._committed.items()

    def snapshot_due(self) -> bool:
        return self.node.snapshot_due()

    async def take_snapshot(self, view: SnapshotView) -> None:
        job = self.node.begin_snapshot(view.index)
        if job is None:
            return
        try:
            job.write(view.chunks())
            self.node.finish_snapshot(job)
        except StorageFailed:
            self.node.snapshot_failed()
            raise

    async def close(self) -> None:
        self.crash()

    def crash(self) -> None:
        """Stop the member immediately, as if its process were killed."""
        if not self.is_open:
            return
        self.is_open = False
        if self._next is not None:
            self._next.cancel()
        for future in self._futures.values():
            if not future.done():
                future.set_exception(Unavailable("raft.closed", "the Raft member is not running"))
        self._committed.close()
        self._role.close()
        self._ensemble.on_crash(self.name, self._disk)

    def submit(self, request: Callable[[], Ticket]) -> asyncio.Future[int]:
        """Submit a request to the node, and return a future for its result."""
        future: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        if self.is_open:
            self._futures[request()] = future
            self._tick_soon()
        else:
            future.set_exception(Unavailable("raft.closed", "the Raft member is not running"))
        return future

    def campaign(self) -> None:
        """Start an election without waiting for the election timeout."""
        self.node._raft.campaign()
        self._tick_soon()

    # -- The Peers interface

    def send(self, peer: str, message: bytes) -> None:
        if peer in self._streams:
            self._ensemble.send(self.name, peer, message)

    def set_peers(self, addresses: Mapping[str, str]) -> None:
        """Ignore the new peer list, because the simulated cluster connects every pair of Raft members."""

    def poll(self, timeout: float | None) -> Sequence[PeerEvent]:
        events, self._events = self._events, []
        return events

    def wake(self) -> None:
        self._tick_soon()

    # -- Events

    def set_stream(self, peer: str, *, is_up: bool) -> None:
        if is_up and peer not in self._streams:
            self._streams.add(peer)
            self.push_event(
                Connected(peer, Hello(node=peer, cluster=CLUSTER, feature_level=self._ensemble.settings.feature_level))
            )
        elif not is_up and peer in self._streams:
            self._streams.discard(peer)
            self.push_event(Disconnected(peer))

    def push_event(self, event: PeerEvent) -> None:
        if self.is_open:
            self._events.append(event)
            self._tick_soon()

    def _tick_soon(self) -> None:
        self._schedule_tick(0.0)

    def _schedule_tick(self, seconds: float | None) -> None:
        if self._next is not None:
            self._next.cancel()
        loop = asyncio.get_running_loop()
        if not self.is_open or seconds is None:
            self._next = None
        elif seconds == 0.0:
            self._next = loop.call_soon(self._tick)
        else:
            self._next = loop.call_later(seconds, self._tick)

    def _tick(self) -> None:
        self.node.tick()
        output = self.node.take_output()
        for item in output.items:
            self._committed.put(item)
        for role in output.roles:
            self._role.publish(role)
        for ticket in output.done:
            _resolve_future(self._futures.pop(ticket, None), ticket)
        if self.node.failure is not None:
            self._ensemble.failures.append(f"{self.name}: {self.node.failure.message}")
            self.crash()
        elif self._events:
            self._tick_soon()
        else:
            self._schedule_tick(self.node.due_in())


def _resolve_future(future: asyncio.Future[int] | None, ticket: Ticket) -> None:
    if future is None or future.done():
        return
    if ticket.index is not None:
        future.set_result(ticket.index)
    else:
        error: StackdError = ticket.error or Unavailable("raft.closed", "the Raft member is not running")
        future.set_exception(error)
