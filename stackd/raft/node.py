"""A deterministic Raft node, with no thread, socket, clock or randomness of its own.

All work happens inside `tick`, and results are collected with `take_output`. The daemon drives the node from a thread
(`member.py`); the simulator drives the same class in virtual time.

Safety depends on the order within a tick. Incoming messages and requests are applied in memory; the changes are written; a
leader sends its entries; the WAL is synced once; only then are votes and acknowledgements sent. Next come the effects of timers
and of received acknowledgements: campaigning, committing and applying. Results are published once those are durable too.

A failed write, such as on a full disk, is rolled back, and the node continues from its durable state as after a crash. A failed
sync or a violated invariant stops the node permanently and sets `failure`.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable
from random import Random
from typing import assert_never

from stackd.base.errors import StackdError, Unavailable
from stackd.raft.backup import Content
from stackd.raft.compaction import Compaction
from stackd.raft.connected_peers import ConnectedPeers
from stackd.raft.consensus import InstalledSnapshot, NotLeader, SnapshotView
from stackd.raft.disk import Disk
from stackd.raft.entry import Entry, StorageFailed, check_entry_size
from stackd.raft.frame import Kind, RaftIdentity
from stackd.raft.hardened import HardenedSyncObj
from stackd.raft.journal import Journal
from stackd.raft.leader_term import LeaderTerm
from stackd.raft.library import RaftContext
from stackd.raft.membership import Membership
from stackd.raft.membership_changes import MembershipChanges
from stackd.raft.message import (
    AnyMessage,
    AppendEntriesResponse,
    InstallSnapshot,
    InstallSnapshotResponse,
    LogEntry,
    decode_message,
    encode_message,
)
from stackd.raft.peers import Connected, Disconnected, PeerEvent, Peers, Received
from stackd.raft.replication import Replication
from stackd.raft.sealing import Keyring
from stackd.raft.settings import DEFAULT_SETTINGS, Settings
from stackd.raft.snapshot import SnapshotJob
from stackd.raft.snapshot_receiver import SnapshotReceiver
from stackd.raft.state import EntryPosition
from stackd.raft.storage import open_storage
from stackd.raft.ticket import NodeOutput, Ticket
from stackd.raft.transfer import LeadershipTransfer
from stackd.raft.wal import LogUnusable

log = logging.getLogger(__name__)

_DEADLINE_MARGIN_SECONDS = 0.001
"""Seconds added to each deadline, because pysyncobj acts only when a deadline is strictly in the past."""


class Node:
    """A single-threaded Raft node that its caller drives by calling `tick` in a loop. Only `tick` blocks, waiting up to its
    timeout for network events.
    """

    def __init__(
        self,
        disk: Disk,
        keys: Keyring,
        identity: RaftIdentity,
        peers: Peers,
        *,
        initial: Membership,
        clock: Callable[[], float],
        random: Random,
        settings: Settings = DEFAULT_SETTINGS,
    ) -> None:
        """Initialize the Raft node. `initial` is the membership to use until the log or a snapshot contains one: only this node
        when bootstrapping a cluster, or the membership received from the leader when joining.
        """
        self.failure: StackdError | None = None
        """The error that stopped this node, or None while it is running."""
        self.storage_error: StorageFailed | None = None
        """The error of the last log write, or None if it succeeded."""
        self._disk = disk
        self._keys = keys
        self._me = identity.member
        self._identity = identity
        self._peers = peers
        self._initial = initial
        self._clock = clock
        self._random = random
        self._settings = settings
        self._is_open = False
        self._held: list[tuple[str, AnyMessage]] = []
        """Outgoing messages held until the next WAL sync."""
        self._leader_term = LeaderTerm()
        self._staged: list[Entry | InstalledSnapshot] = []
        """Committed entries and installed snapshots that are held back from the state machine until the WAL has been synced."""
        self._published: list[Entry | InstalledSnapshot] = []
        self._published_index = 0
        self._synced_term = 0
        self._led_term = 0

    def open(self) -> bytes | None:
        """Load the Raft log from disk and return the latest snapshot's bytes, if any. Raises StackdError if the stored files
        cannot be loaded (see `open_storage`).
        """
        opened = open_storage(self._disk, self._keys, self._identity, self._initial, self._settings)
        self._journal: Journal = opened.journal
        self._snapshots = opened.snapshots
        self._published_index = self._journal.snapshot.index
        self._synced_term = self._journal.getCurrentTerm()
        if self.is_sole_voter:
            # A sole voter is its own majority, so every durable entry is committed, even if the disk is too full to start a
            # term.
            self._journal.setRaftCommitIndex(self._journal.last.index)
        self._create_components()
        self._changes.apply_if_changed()
        self._is_open = True
        if self.is_sole_voter:
            self._raft.campaign()
        return opened.content

    def _create_components(self) -> None:
        me, journal, clock, settings = self._me, self._journal, self._clock, self._settings
        context = RaftContext(
            me=me,
            journal=journal,
            settings=settings,
            clock=clock,
            random=self._random,
            send=self._send_after_sync,
            apply=self._apply,
            replicate=self._replicate,
        )
        self._raft = HardenedSyncObj(context, applied=self._published_index)
        self._replication = Replication(self._raft, journal, self._snapshots, clock, self._peers.send)
        self._connected_peers = ConnectedPeers(self._raft, journal, self._replication)
        self._compaction = Compaction(journal, self._snapshots, settings)
        self._snapshot_receiver = SnapshotReceiver(
            self._raft, journal, self._snapshots, settings.feature_level, self._send_after_sync
        )
        self._transfer = LeadershipTransfer(me, self._raft, journal, self._leader_term, clock, settings)
        self._changes = MembershipChanges(
            me, self._raft, journal, self._leader_term, self._peers, self._connected_peers, clock, settings
        )

    # -- Status

    @property
    def term(self) -> int:
        return self._raft.term()

    @property
    def leads(self) -> bool:
        """Return True if this member is the leader and has applied all entries from earlier terms."""
        return self._leader_term.is_announced

    @property
    def leader(self) -> str:
        """Return the node ID of the last known leader, or "" if there is none."""
        return self._raft.leader()

    @property
    def has_live_leader(self) -> bool:
        return self._raft.is_leading() or self._raft.hears_leader()

    @property
    def last(self) -> EntryPosition:
        return self._journal.last

    @property
    def commit_index(self) -> int:
        return self._raft.commit_index()

    @property
    def applied_index(self) -> int:
        """Return the index of the last committed Raft entry that has been released to the state machine."""
        return self._published_index

    @property
    def membership(self) -> Membership:
        return self._journal.membership

    @property
    def is_sole_voter(self) -> bool:
        """Return True if this member is the cluster's only voter."""
        return self.membership.voter_ids == {self._me}

    @property
    def connected(self) -> frozenset[str]:
        return frozenset(self._connected_peers.levels)

    @property
    def snapshot_index(self) -> int:
        return self._journal.snapshot.index

    def is_up_to_date(self, follower: str) -> bool:
        """Return True if this member is the leader, and `follower` has acknowledged every committed entry."""
        return self.leads and self._raft.match_index(follower) >= self.commit_index

    # -- Driving the node

    def tick(self, timeout: float | None = 0.0, submit_requests: Callable[[], None] | None = None) -> None:
        """Run one iteration of the Raft loop: wait up to `timeout` seconds (None for no limit) for network events, then handle
        messages, timers and disk writes. Never raises.

        `submit_requests` is called after the wait; the proposals and reads that it submits are processed in the same iteration.
        """
        try:
            events = self._peers.poll(timeout)
            self._raft.drive()
            if submit_requests is not None:
                submit_requests()
            if self.failure is not None:
                return
            for event in events:
                self._handle(event)
            self._flush()
            self._raft.advance()
            self._changes.advance()
            self._transfer.advance()
            if self._journal.pending_records or self._held:
                self._flush()
            self._publish()
        except StackdError as error:
            self._fail(error)
        except Exception as error:  # stopping is safer than continuing from an unknown state
            log.exception("unexpected exception in the Raft node")
            self._fail(StackdError("raft.node.broken", f"the Raft node stopped because of an internal error: {error!r}"))

    def due_in(self) -> float | None:
        """Return the seconds until the node's next timer is due, or None if no timer is set."""
        if self.failure is not None:
            return None
        at = min(self._raft.due_at(), self._changes.due_at(), self._transfer.due_at())
        return None if at == math.inf else max(0.0, at - self._clock()) + _DEADLINE_MARGIN_SECONDS

    @property
    def is_idle_leader(self) -> bool:
        """Return True if this member is the leader, all connected followers are caught up, and no request is pending.

        Incoming messages can then wait until the next heartbeat.
        """
        last, connected = self._journal.last.index, self._connected_peers.levels
        if not self._raft.is_leading() or self._published_index != last or self._leader_term.reads.has_pending:
            return False
        followers = [peer for peer in self._raft.followers() if peer in connected]
        return self._transfer.due_at() == math.inf and all(self._raft.match_index(peer) == last for peer in followers)

    def take_output(self) -> NodeOutput:
        """Return and clear the entries, leadership changes and completed requests published since the last call."""
        output = NodeOutput(self._published, self._leader_term.roles, self._leader_term.done)
        self._published, self._leader_term.roles, self._leader_term.done = [], [], []
        return output

    def close(self) -> None:
        """Fail all pending requests and close the log. No acknowledged entry is lost."""
        if self._is_open:
            if self.failure is None:
                self._fail(Unavailable("raft.closed", "the Raft member is not running"))
            self._is_open = False
            self._journal.close()
        self._peers.close()

    # -- Requests

    def propose(self, data: bytes, term: int) -> Ticket:
        """Propose `data` as a Raft entry of `term`, and return a handle for the result.

        The handle receives the entry's index once the entry is durable on a majority and released to the state machine.
        Otherwise it receives NotLeader, StorageFailed, OutcomeUnknown or raft.entry.too_large.
        """

        def append() -> Ticket:
            check_entry_size(data)
            if term != self.term:
                raise NotLeader
            return self._leader_term.track(self._raft.append(data, Kind.ENTRY).index)

        return self._if_leading(append)

    def read(self) -> Ticket:
        """Start a linearizable read (Raft's ReadIndex), and return a handle for the result.

        The handle receives a committed log index that covers every entry acknowledged before this call. It receives NotLeader
        if this member is not the leader, or later turns out to have been deposed.
        """
        return self._if_leading(self._leader_term.reads.enqueue)

    def add(self, member: str, address: str) -> Ticket:
        """Add `member` to the Raft cluster as a learner, or change its address. A learner is promoted to voter once it has
        caught up.

        Return a handle for the result, which may be NotLeader, StorageFailed, OutcomeUnknown or raft.member.change_pending.
        """
        return self._if_leading(lambda: self._changes.add(member, address))

    def remove(self, member: str) -> Ticket:
        """Remove `member` from the Raft cluster, and return a handle for the result.

        The result may be NotLeader, StorageFailed, OutcomeUnknown, raft.member.change_pending, raft.member.unknown,
        raft.member.leads (it is the leader), raft.member.last, or raft.member.quorum (the remaining members could not form a
        quorum).
        """
        return self._if_leading(lambda: self._changes.remove(member))

    def transfer_leadership(self, to: str = "") -> Ticket:
        """Transfer Raft leadership to `to`, or to the most up-to-date voter, and return a handle for the result.

        The handle receives the last log index once this member has stepped down. It can instead receive NotLeader, or
        raft.transfer.impossible or raft.transfer.failed, in which case this member remains the leader.
        """
        return self._if_leading(lambda: self._transfer.begin(to, self._connected_peers.levels.keys()))

    def step_down(self, reason: str) -> None:
        """Give up the leadership, if this member has it, and let the other voters campaign first."""
        if self.failure is None and self._raft.is_leading():
            self._raft.step_down()
            self._end_leadership(reason)

    def _if_leading(self, request: Callable[[], Ticket]) -> Ticket:
        try:
            if self.failure is not None:
                raise self.failure
            if not self.leads:
                raise self._not_leader_error()
            return request()
        except StackdError as error:
            return self._leader_term.reject(Ticket(), error)

    def _not_leader_error(self) -> StackdError:
        if not self.leader and self.storage_error is not None:
            return self.storage_error
        return NotLeader(self.leader if self.leader != self._me else "")

    # -- Snapshots

    def snapshot_due(self) -> bool:
        return self._compaction.is_due(self._published_index)

    def begin_snapshot(self, index: int) -> SnapshotJob | None:
        """Return a job that writes a Raft snapshot at the applied `index`, or None if an equally recent snapshot exists."""
        return None if self.failure is not None else self._compaction.begin(index, self._published_index)

    def content(self, view: SnapshotView) -> Content | None:
        """Combine a point-in-time copy of the state machine (`view`) with the Raft term and membership at its log index, for a
        backup. Return None if that log entry has been compacted away.
        """
        return self._compaction.backup_content(self._identity, view)

    def finish_snapshot(self, job: SnapshotJob) -> None:
        """Compact the Raft log once a newly written snapshot is durable. Raises StorageFailed or LogUnusable."""
        if self.failure is not None:
            return
        try:
            self._compaction.finish(job)
        except LogUnusable as error:
            self._fail(error)
            raise

    def snapshot_failed(self) -> None:
        """Postpone the next snapshot attempt after a failure."""
        self._compaction.on_failure(self._published_index)

    # -- Incoming messages

    def _handle(self, event: PeerEvent) -> None:
        match event:
            case Connected(peer=peer, hello=hello):
                self._connected_peers.connected(peer, hello)
            case Received(peer=peer, message=data):
                if peer in self._connected_peers.levels:
                    self._receive(peer, data)
            case Disconnected(peer=peer):
                self._connected_peers.disconnected(peer)
            case _:
                assert_never(event)

    def _receive(self, peer: str, data: bytes) -> None:
        try:
            message = decode_message(data)
        except StackdError as error:
            log.warning("dropped a malformed Raft message: peer=%s error=%s", peer, error)
            return
        if message.epoch != self.membership.epoch:
            return  # sent before a quorum recovery, or after one that this member missed
        match message:
            case InstallSnapshot():
                self._handle_snapshot_chunk(peer, message)
            case AppendEntriesResponse() | InstallSnapshotResponse():
                self._handle_response(peer, message)
            case _:
                self._raft.receive(peer, message)
        self._changes.apply_if_changed()

    def _handle_response(self, peer: str, message: AppendEntriesResponse | InstallSnapshotResponse) -> None:
        if not self._raft.is_leading() or message.term != self.term or peer not in self._raft.followers():
            return
        self._leader_term.reads.on_response(peer, message.round)
        if isinstance(message, AppendEntriesResponse):
            self._raft.receive(peer, message)
            self._replication.on_append_response(peer, message)
        else:
            self._raft.record_response(peer)
            self._replication.on_snapshot_response(peer, message)

    def _handle_snapshot_chunk(self, peer: str, chunk: InstallSnapshot) -> None:
        try:
            installed = self._snapshot_receiver.receive(peer, chunk)
        except StorageFailed as error:
            self._roll_back(error)
            return
        if installed is not None:
            self._staged.append(installed)

    # -- Persisting, sending and publishing

    def _send_after_sync(self, peer: str, message: AnyMessage) -> None:
        self._held.append((peer, message))

    def _replicate(self, heartbeat: bool) -> None:
        """Send followers the Raft entries that they lack, and with `heartbeat` also message those that lack none. Do nothing
        unless this node is the leader and its current term has been synced to disk.
        """
        if not self._raft.is_leading() or self._synced_term != self.term:
            return
        if self._led_term != self.term:
            self._led_term = self.term
            self._replication.begin_term()
        self._replication.send(heartbeat=heartbeat)

    def _flush(self) -> None:
        """Write and fsync pending changes to the Raft log, then send the votes and acknowledgements that were held back until
        those changes were durable.
        """
        has_changed = self._journal.pending_records > 0
        try:
            self._journal.write()
        except StorageFailed as error:
            self._roll_back(error)
            return
        self._leader_term.on_written()
        is_new_round = self._leader_term.reads.begin_round(self._replication.round + 1, self.commit_index)
        self._replication.round += is_new_round
        self._replicate(heartbeat=is_new_round)
        if has_changed:
            self._journal.sync()
            if self.storage_error is not None:
                log.info("the Raft log is writable again")
                self.storage_error = None
        if self._synced_term != self.term:
            self._synced_term = self.term
            self._replicate(heartbeat=True)
        for peer, message in self._held:
            self._peers.send(peer, encode_message(message))
        self._held.clear()

    def _roll_back(self, error: StorageFailed) -> None:
        """Roll back to the durable state after a failed log write, as a crash and restart would."""
        if self.storage_error is None:
            log.warning("failed to write the Raft log, rejecting all changes: reason=%s", error.message)
        self.storage_error = error
        only_requests = self._raft.is_leading() and self._leader_term.unwritten == self._journal.pending_records
        self._journal.roll_back()
        self._leader_term.on_write_failed(error)
        if only_requests:
            # No follower has seen these entries, so this member could stay leader. But another voter may have disk space.
            if len(self.membership.voters) > 1:
                self._raft.step_down()
        else:
            self._held.clear()
            last = self._journal.last.index
            self._staged = [item for item in self._staged if item.index <= last]
            self._raft.restart(max([self._published_index, *(item.index for item in self._staged)]))
            self._connected_peers.replay_connections()
        self._changes.on_rollback()

    def _apply(self, entry: LogEntry) -> None:
        self._staged.append(Entry(entry.index, entry.term, entry.data if entry.kind == Kind.ENTRY else b""))

    def _publish(self) -> None:
        """Release committed Raft entries to the state machine now that they are durable, and report the resulting leadership
        changes and completed proposals and reads.
        """
        leader_term, is_leading = self._leader_term, self._raft.is_leading()
        # End the term first, so that another leader's entry at the same index cannot complete one of our proposals.
        if leader_term.term and not (is_leading and leader_term.term == self.term):
            self._end_leadership("leadership was lost before the entry was committed")
        for item in self._staged:
            self._published_index = item.index
            leader_term.on_applied(item.index)
        self._published += self._staged
        self._staged = []
        if is_leading and not leader_term.term and self._published_index >= self._raft.term_start_index():
            leader_term.begin(self.term)
        for index, ticket in leader_term.reads.take_confirmed(self._me, self.membership):
            leader_term.resolve(ticket, index)

    def _end_leadership(self, reason: str) -> None:
        self._transfer.end()
        self._leader_term.end(reason, self.leader)

    def _fail(self, error: StackdError) -> None:
        """Stop the node permanently with `error`. A requested shutdown or removal is not logged."""
        if error.code not in ("raft.closed", "raft.member.removed"):
            log.error("the Raft node has stopped: code=%s reason=%s", error.code, error.message)
        self.failure = error
        self._held.clear()
        self._end_leadership(error.message)
        self._peers.set_peers({})
