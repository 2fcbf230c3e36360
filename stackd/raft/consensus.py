"""The interface to the replicated log: async methods on opaque bytes, with no callbacks into the orchestrator.

The real Raft implementation (`member.py`) and the in-memory models used by tests and the simulator pass the same contract
tests.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Protocol

from stackd.base.errors import Retry, StackdError
from stackd.raft.backup import Content
from stackd.raft.entry import Entry


@dataclass(frozen=True, slots=True)
class InstalledSnapshot:
    """A snapshot received from the leader, because this member was too far behind to catch up from the log.

    It replaces all entries up to `index`. The consumer must reset its state to `content`.
    """

    index: int
    content: bytes


@dataclass(frozen=True, slots=True)
class Member:
    """The local view of a Raft member. A learner (`is_voter` is False) receives every entry but does not vote."""

    node: str
    address: str
    is_voter: bool
    is_leader: bool
    is_connected: bool
    """True for the local member and for members that it is connected to."""
    is_up_to_date: bool = False
    """True if the local member is the leader, and this follower has all committed entries."""


@dataclass(frozen=True, slots=True)
class Leadership:
    """A leadership change: the local member became, or stopped being, the leader of Raft term `term`."""

    term: int
    is_leader: bool


@dataclass(frozen=True, slots=True)
class SnapshotView:
    """A point-in-time copy of the state machine at Raft log `index`, from which a snapshot or backup is written. `chunks`
    serializes it piece by piece, and is called in a background thread.
    """

    index: int
    chunks: Callable[[], Iterable[bytes]]


class NotLeader(StackdError):
    """The local member is not the Raft leader. Nothing was proposed."""

    def __init__(self, leader: str = "") -> None:
        message = f"this node is not the leader{f'; the leader is {leader}' if leader else ''}"
        super().__init__("raft.not_leader", message, hint="nothing was changed; try again in a moment", retry=Retry.NOW)


class OutcomeUnknown(StackdError):
    """The proposal may or may not be committed (timeout, lost leadership, disk error after the write)."""

    def __init__(self, why: str) -> None:
        super().__init__("raft.outcome_unknown", why, retry=Retry.LATER)


class Consensus(Protocol):
    """A totally ordered log of opaque entries, each of which is durable before it is acknowledged."""

    async def start(self) -> bytes | None:
        """Open the Raft log and return the latest snapshot's bytes, or None if there is none. `committed()` yields the entries
        after it.

        A member that cannot write to its disk still starts: it yields the entries known to be committed, rejects requests with
        StorageFailed, and becomes leader once it can write. Raises StackdError, without changing anything, if the Raft
        directory is not this member's, or is corrupt, locked or from a newer version.
        """
        ...

    async def propose(self, data: bytes, term: int) -> int:
        """Commit `data` if this member is still the leader of `term`, and return its index once it is durable.

        Raises NotLeader, StorageFailed, OutcomeUnknown or StackdError("raft.entry.too_large").
        """
        ...

    async def read_barrier(self) -> int:
        """Return the Raft log index that a reader must have applied to see every write acknowledged before this call (a
        linearizable read).

        Raises NotLeader, or StorageFailed if there is no leader because this member cannot write to its disk.
        """
        ...

    def leadership(self) -> AsyncIterator[Leadership]:
        """Yield the member's current leadership state immediately, then every change."""
        ...

    def committed(self) -> AsyncIterator[Entry | InstalledSnapshot]:
        """Yield each committed entry after the snapshot once, in order. Only one consumer is supported."""
        ...

    def snapshot_due(self) -> bool:
        """Return True if the log has grown enough since the last snapshot to take a new one."""
        ...

    async def take_snapshot(self, view: SnapshotView) -> None:
        """Write `view`, a point-in-time copy of the state machine, as a durable Raft snapshot in the background, and discard
        the log entries that it covers.
        """
        ...

    async def close(self) -> None: ...


class Cluster(Consensus, Protocol):
    """Consensus among several members. Any member can list the membership; only the leader can change it."""

    @property
    def known_leader(self) -> str:
        """Return the leader's node ID from local state, or "" if the leader is unknown or disconnected. Does not block."""
        ...

    @property
    def has_live_leader(self) -> bool:
        """Return True if this member leads, or has just heard from its leader. A `known_leader` may be connected, and yet have
        moved on to another epoch. Does not block.
        """
        ...

    @property
    def known_addresses(self) -> Mapping[str, str]:
        """Return each member's address by node ID, from local state. Does not block."""
        ...

    @property
    def epoch(self) -> int:
        """Return the number of restores and forced recoveries in the local log's history. Does not block."""
        ...

    @property
    def log_end(self) -> int:
        """Return the index of the last entry in the local log, committed or not. Does not block."""
        ...

    def leader(self) -> str:
        """Return the node ID of the last known leader, or "" if there is none."""
        ...

    def feature_level(self) -> int:
        """Return the data format version that all managers are known to support. Log entries that need a newer format must not
        be proposed.
        """
        ...

    async def members(self) -> tuple[Member, ...]:
        """Return all members known to this member, sorted by node ID."""
        ...

    async def add(self, member: str, address: str) -> bytes:
        """Add a node that is about to start as a learner, or change the address of an existing member.

        The learner is promoted to voter automatically once it has caught up. After the change commits, return the encoded
        membership, which the new node needs before it starts (`membership.decode_membership`).

        Raises NotLeader, StorageFailed, OutcomeUnknown or Unavailable("raft.member.change_pending").
        """
        ...

    async def remove(self, member: str) -> None:
        """Remove a member and wait for the change to commit.

        Raises the errors of `add`, NotFound("raft.member.unknown"), or Refused with raft.member.leads (it is the leader),
        raft.member.last, or raft.member.quorum (the remaining members could not form a quorum).
        """
        ...

    async def transfer_leadership(self, to: str = "") -> None:
        """Transfer leadership to the voter `to`, or to the most up-to-date voter, and wait until this member has stepped down.

        Raises NotLeader, Refused("raft.transfer.impossible") or Unavailable("raft.transfer.failed").
        """
        ...

    async def content(self, view: SnapshotView) -> Content:
        """Combine a point-in-time copy of the state machine (`view`) with the Raft term and membership at its log index, for a
        backup. Raises Unavailable("raft.backup.moved") if that log entry has been compacted away.
        """
        ...
