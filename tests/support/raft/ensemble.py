"""An in-memory reference model of a Raft cluster: one list of committed entries, which members see with a delay.

It models what a client can observe of elections, crashes, lagging followers and a partitioned leader, but not the Raft protocol
itself. Time comes from the running event loop and randomness from an injected generator, so a run is reproducible under a
virtual clock.

Invariant: an acknowledged entry stays in the list. A proposal whose leader is lost before the acknowledgement fails with
OutcomeUnknown, and may or may not appear in the next leader's log.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field

from stackd.base.errors import Unavailable
from stackd.raft.channel import Broadcast, Channel
from stackd.raft.consensus import Leadership, NotLeader, OutcomeUnknown, SnapshotView
from stackd.raft.entry import Entry, StorageFailed, check_entry_size


@dataclass(frozen=True, slots=True)
class EnsembleTiming:
    """Delays of the model cluster, in seconds. Each pair gives the bounds of a random delay.

    `lag_seconds` is the time until a follower learns of a commit. `election_seconds` is the time until followers detect a lost
    leader, and until a leader detects that it has lost its quorum.
    """

    commit_seconds: float = 0.0
    lag_seconds: tuple[float, float] = (0.0, 0.0)
    election_seconds: tuple[float, float] = (0.4, 0.9)
    snapshot_entries: int = 10_000


@dataclass(slots=True)
class MemberDisk:
    """The simulated disk of a Raft member in the in-memory cluster model: a snapshot, and the log up to index `position`. If
    `full` is set, every write fails.
    """

    snapshot_index: int = 0
    snapshot: bytes | None = None
    position: int = 0
    full: bool = False


@dataclass(slots=True)
class _Proposal:
    """An uncommitted entry in the simulated Raft cluster. If `may_survive` is set, it may have reached other members, so the
    next leader may commit it.
    """

    by: EnsembleMember
    term: int
    data: bytes
    due: float
    may_survive: bool
    outcome: asyncio.Future[int]


@dataclass(slots=True)
class Ensemble:
    """A model of a Raft cluster. `entries[N - 1]` is committed entry N; `leader` is the most recently elected member."""

    names: Sequence[str]
    rng: random.Random
    timing: EnsembleTiming = EnsembleTiming()
    entries: list[Entry] = field(default_factory=list)
    term: int = 0
    leader: str = ""
    disks: dict[str, MemberDisk] = field(init=False)
    _members: dict[str, EnsembleMember] = field(default_factory=dict)
    _partitioned: set[str] = field(default_factory=set)
    _pending: list[_Proposal] = field(default_factory=list)
    _election: asyncio.TimerHandle | None = None

    def __post_init__(self) -> None:
        self.disks = {name: MemberDisk() for name in self.names}

    @property
    def last_index(self) -> int:
        return len(self.entries)

    def member(self, name: str) -> EnsembleMember:
        """Create a new instance of a simulated Raft member, with the disk that its previous instance left."""
        member = self._members[name] = EnsembleMember(self, name)
        return member

    # -- Fault injection

    def partition(self, name: str) -> None:
        """Cut a simulated Raft member off from all other members, as a network partition would."""
        self._partitioned.add(name)
        self.advance()

    def heal_partition(self, name: str) -> None:
        """Reconnect a simulated Raft member that was cut off from the others. If it was the leader and has been replaced, it
        steps down immediately.
        """
        self._partitioned.discard(name)
        if (member := self._running_member(name)) and member.leads and member.term < self.term:
            member.step_down()
        self.advance()

    def is_partitioned(self, name: str) -> bool:
        return name in self._partitioned

    def leader_of(self, name: str) -> str:
        """Return the name of the Raft leader that the simulated member `name` can reach, or "" if there is none."""
        leader = self._running_member(self.leader)
        is_reachable = leader is not None and leader.leads and not {name, self.leader} & self._partitioned
        return self.leader if is_reachable else ""

    def set_full(self, name: str, full: bool) -> None:
        """Make all writes to a member's disk fail, or succeed again."""
        self.disks[name].full = full
        self.advance()

    def depose(self, successor: str = "") -> None:
        """Replace a healthy leader with another member. Re-elect the same leader if it is the only candidate."""
        candidates = self._candidates()
        others = [name for name in candidates if name != self.leader] or candidates
        if len(candidates) >= self._majority:
            self._make_leader(successor if successor in candidates else self.rng.choice(others))

    # -- Elections

    @property
    def _majority(self) -> int:
        return len(self.names) // 2 + 1

    def _running_member(self, name: str) -> EnsembleMember | None:
        member = self._members.get(name)
        return member if member is not None and member.is_open else None

    def _candidates(self) -> list[str]:
        """Return the members that are running, reachable and able to write."""
        return [
            name
            for name in self.names
            if self._running_member(name) and name not in self._partitioned and not self.disks[name].full
        ]

    def has_quorum(self, name: str) -> bool:
        """Return True if the member can reach a majority, counting itself. Its own full disk is detected separately."""
        if self._running_member(name) is None or (name in self._partitioned and len(self.names) > 1):
            return False
        return len({*self._candidates(), name}) >= self._majority

    @property
    def has_leader(self) -> bool:
        """Return True if the most recently elected leader is still the leader and has a quorum."""
        leader = self._running_member(self.leader)
        return leader is not None and leader.leads and self.has_quorum(self.leader)

    def advance(self) -> None:
        """Deliver pending commits after a change in the simulated Raft cluster, and start an election if there is no leader."""
        for name in self.names:
            if member := self._running_member(name):
                self._schedule_delivery(member)
                if member.leads and not self.has_quorum(name):
                    self._call_after_random_delay(self.timing.election_seconds, member.step_down_without_quorum)
        self._commit_due(asyncio.get_running_loop().time())
        if self.has_leader:
            self._members[self.leader].resolve_barriers()
        elif self._election is None and len(self._candidates()) >= self._majority:
            self._election = self._call_after_random_delay(self.timing.election_seconds, self._elect)

    def _call_after_random_delay(self, bounds: tuple[float, float], action: object) -> asyncio.TimerHandle:
        return asyncio.get_running_loop().call_later(self.rng.uniform(*bounds), action)  # type: ignore[arg-type]

    def _elect(self) -> None:
        self._election = None
        if self.has_leader:
            return
        if len(candidates := self._candidates()) >= self._majority:
            self._make_leader(self.rng.choice(candidates))

    def _make_leader(self, name: str) -> None:
        """Make a member the leader of a new term, and append the term's no-op entry after any surviving proposals."""
        former = self._running_member(self.leader)
        self._resolve_pending()
        self.term += 1
        self.leader = name
        if former is not None and former.leads and not self.is_partitioned(former.name):
            former.step_down()
        self._append(self.term, b"")
        self._members[name].become_leader(self.term)
        self.advance()

    def _resolve_pending(self) -> None:
        """Simulate what a leader change does to uncommitted Raft entries: commit a random prefix of those that may have been
        replicated, and drop the rest.
        """
        candidates = [one for one in self._pending if one.may_survive]
        for proposal in candidates[: self.rng.randint(0, len(candidates))]:
            self._append(proposal.term, proposal.data)
        self._pending.clear()

    # -- Entries

    def propose(self, member: EnsembleMember, data: bytes) -> asyncio.Future[int]:
        """Start replicating a leader's entry, and return a future for its index once it is committed."""
        loop = asyncio.get_running_loop()
        due = loop.time() + self.timing.commit_seconds
        proposal = _Proposal(member, member.term, data, due, self.has_quorum(member.name), loop.create_future())
        member.pending_proposals.append(proposal.outcome)
        if member.term == self.term:  # otherwise a newer leader exists, and this member will learn of it
            self._pending.append(proposal)
            loop.call_at(due, self._commit_due, due)
        return proposal.outcome

    def _commit_due(self, now: float) -> None:
        """Commit the simulated Raft proposals whose replication delay has passed at `now`. Timers pass their own deadline as
        `now`, since the event loop may fire them early.
        """
        while self._pending and self._pending[0].due <= now:
            proposal = self._pending[0]
            if proposal.term != self.term or not proposal.by.leads or not self.has_quorum(proposal.by.name):
                return
            del self._pending[0]
            if self.disks[proposal.by.name].full:
                resolve_futures([proposal.outcome], StorageFailed("the log is full"))
            else:
                resolve_futures([proposal.outcome], self._append(proposal.term, proposal.data))

    def _append(self, term: int, data: bytes) -> int:
        self.entries.append(Entry(self.last_index + 1, term, data))
        for name in self.names:
            if (member := self._running_member(name)) is None:
                continue
            if name == self.leader and not self.disks[name].full:
                member.catch_up()
            else:
                self._schedule_delivery(member)
        return self.last_index

    def _schedule_delivery(self, member: EnsembleMember) -> None:
        """Schedule delivery of committed entries to a follower after the replication lag."""
        if member.delivered < self.last_index and not member.delivery_scheduled:
            member.delivery_scheduled = True
            self._call_after_random_delay(self.timing.lag_seconds, member.receive_commits)


class EnsembleMember:
    """A simulated Raft member that implements `Consensus`, from start to close or crash. `crash` simulates SIGKILL."""

    def __init__(self, ensemble: Ensemble, name: str) -> None:
        self.name = name
        self.term = 0
        self.is_open = False
        self.delivered = 0
        self.delivery_scheduled = False
        self._ensemble = ensemble
        self._disk = ensemble.disks[name]
        self._committed: Channel[Entry] = Channel()
        self._role = Broadcast(Leadership(0, is_leader=False))
        self.pending_proposals: list[asyncio.Future[int]] = []
        self._barriers: list[asyncio.Future[int]] = []

    @property
    def leads(self) -> bool:
        """Return True if the member believes that it is the leader."""
        return self.is_open and self._role.current.is_leader

    @property
    def has_live_leader(self) -> bool:
        return bool(self.known_leader)

    @property
    def known_leader(self) -> str:
        """Return the leader's name, or "" if the leader is unknown or unreachable from this member."""
        return self._ensemble.leader_of(self.name) if self.is_open else ""

    async def start(self) -> bytes | None:
        self.delivered = self._disk.snapshot_index
        self._deliver(self._disk.position)
        self.is_open = True
        if len(self._ensemble.names) == 1:
            self._ensemble.depose()
        else:
            self._ensemble.advance()
        return self._disk.snapshot

    async def propose(self, data: bytes, term: int) -> int:
        check_entry_size(data)
        self._check_leads(term)
        self.pending_proposals = [one for one in self.pending_proposals if not one.done()]
        return await self._ensemble.propose(self, data)

    async def read_barrier(self) -> int:
        self._check_leads(self.term)
        if self._ensemble.has_quorum(self.name):
            return self._ensemble.last_index
        barrier: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._barriers.append(barrier)
        return await barrier

    def leadership(self) -> AsyncIterator[Leadership]:
        return self._role.subscribe()

    def committed(self) -> AsyncIterator[Entry]:
        return self._committed.items()

    def snapshot_due(self) -> bool:
        return self.delivered - self._disk.snapshot_index >= self._ensemble.timing.snapshot_entries

    async def take_snapshot(self, view: SnapshotView) -> None:
        if view.index <= self._disk.snapshot_index:
            return
        if self._disk.full:
            raise StorageFailed("the log is full")
        self._disk.snapshot, self._disk.snapshot_index = b"".join(view.chunks()), view.index

    async def close(self) -> None:
        self.crash()

    def crash(self) -> None:
        """Stop the member immediately, as if its process were killed."""
        if not self.is_open:
            return
        self.is_open = False
        resolve_futures(self.pending_proposals, OutcomeUnknown("the member stopped while the entry was being written"))
        resolve_futures(self._barriers, Unavailable("raft.closed", "the Raft member is not running"))
        self._committed.close()
        self._role.close()
        self._ensemble.advance()

    # -- Callbacks from the ensemble

    def become_leader(self, term: int) -> None:
        self.term = term
        self.catch_up()
        self._role.publish(Leadership(term, is_leader=True))

    def step_down(self) -> None:
        """Give up leadership, and fail pending proposals with OutcomeUnknown."""
        if self.leads:
            self._role.publish(Leadership(self.term, is_leader=False))
            resolve_futures(self.pending_proposals, OutcomeUnknown("leadership was lost while the entry was being written"))
            resolve_futures(self._barriers, NotLeader())

    def step_down_without_quorum(self) -> None:
        """Step down if the leader still has no quorum after an election timeout."""
        if self.leads and not self._ensemble.has_quorum(self.name):
            self.step_down()
            self._ensemble.advance()

    def receive_commits(self) -> None:
        """Deliver committed entries to this follower, unless it is stopped, partitioned or out of disk space."""
        self.delivery_scheduled = False
        if self.is_open and not self._ensemble.is_partitioned(self.name) and not self._disk.full:
            self.catch_up()

    def catch_up(self) -> None:
        """Store all committed Raft entries on this simulated member, and deliver them to its consumer."""
        self._disk.position = self._ensemble.last_index
        self._deliver(self._disk.position)

    def resolve_barriers(self) -> None:
        """Complete the pending linearizable reads (read barriers) after the leader regains its quorum."""
        resolve_futures(self._barriers, self._ensemble.last_index)

    def _deliver(self, to: int) -> None:
        for entry in self._ensemble.entries[self.delivered : to]:
            self._committed.put(entry)
        self.delivered = max(self.delivered, to)

    def _check_leads(self, term: int) -> None:
        if not self.is_open:
            raise Unavailable("raft.closed", "the Raft member is not running")
        if not self.leads or self.term != term:
            if self._disk.full and not self.leads and not self._ensemble.has_leader:
                raise StorageFailed("the log is full")
            raise NotLeader(self.known_leader)


def resolve_futures(futures: list[asyncio.Future[int]], result: int | Exception) -> None:
    """Resolve every pending future with an index or an exception, and clear the list."""
    for future in futures:
        if not future.done():
            if isinstance(result, int):
                future.set_result(result)
            else:
                future.set_exception(result)
    futures.clear()
