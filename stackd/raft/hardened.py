"""A subclass of pysyncobj's SyncObj that fixes its Raft defects. Only this module uses the library's private members.

The library still handles terms, votes, elections, appending the leader's entries, quorum counting, committing and applying.
Each override states its reason, and `tests/unit/raft/test_audit_*.py` demonstrates the defects. A test compares a digest of the
library's source with the version that this module was written for.

Python mangles the library's `self.__name` to `self._SyncObj__name`, so a subclass method with that name overrides it. Patches
to the library's module globals are in `library.py`.

All code here runs in the node's thread. Outgoing messages are held until the node releases them.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from typing import Any

from stackd.raft.library import (
    CallbackTransport,
    LibraryNodeId,
    NullPoller,
    RaftContext,
    SyncObj,
    SyncObjConf,
    set_thread_clock,
)
from stackd.raft.message import (
    AnyMessage,
    AppendEntries,
    AppendEntriesResponse,
    LogEntry,
    PreVoteRequest,
    PreVoteResponse,
    StaleTerm,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)

_FOLLOWER, _CANDIDATE, _LEADER = 0, 1, 2
_IMMEDIATELY = -math.inf


class HardenedSyncObj(SyncObj):  # type: ignore[misc]
    """The pysyncobj library's Raft implementation, subclassed to fix its defects. It has no state machine of its own: committed
    entries are passed to a callback.
    """

    _SyncObj__raftLeader: Any
    _SyncObj__raftElectionDeadline: Any

    def __init__(self, context: RaftContext, *, applied: int) -> None:
        """Initialize the Raft state from the log in `context`. `applied` is the last log index that has already been applied to
        the state machine.
        """
        self._context = context
        self._journal = context.journal
        self.restart(applied)

    def restart(self, applied: int) -> None:
        """Reset all volatile Raft state as a process restart would, and reload the term, vote and membership from the log.
        `applied` is the last index already applied to the state machine.
        """
        self._pre_votes: set[str] | None = None
        self._may_campaign = False
        self._forced = False
        self._voted: tuple[int, set[str]] = (0, set())
        self._leader_contact_at = _IMMEDIATELY
        self._response_round = 0
        self.drive()
        super().__init__(
            LibraryNodeId.of(self._context.me),
            [],
            self._configuration(),
            transport=CallbackTransport(self.send_library_message),
        )
        self._poller = NullPoller()
        # The library starts at index 1 and treats earlier entries as applied, so set both indexes explicitly.
        self._SyncObj__raftLastApplied = applied
        self._SyncObj__raftCommitIndex = max(applied, self._journal.getRaftCommitIndex())
        self.apply_membership()

    def _configuration(self) -> Any:
        settings = self._context.settings
        return SyncObjConf(
            autoTick=False,
            journalFile=self._journal,
            dynamicMembershipChange=False,  # the journal tracks membership; see `apply_membership`
            appendEntriesPeriod=settings.heartbeat_seconds,
            raftMinTimeout=settings.election_min_seconds,
            raftMaxTimeout=settings.election_max_seconds,
            # With the default of 30 s, a partitioned leader would accept requests for half a minute.
            leaderFallbackTimeout=settings.election_max_seconds,
            connectionTimeout=math.inf,
        )

    def drive(self) -> None:
        """Make the pysyncobj library use this Raft node's clock in the current thread. Call this first whenever another node
        may have run in the thread, as happens in simulations.
        """
        set_thread_clock(self._context.clock)

    # -- Queries

    def is_leading(self) -> bool:
        return bool(self._SyncObj__raftState == _LEADER)

    def term(self) -> int:
        return int(self._SyncObj__raftCurrentTerm)

    def leader(self) -> str:
        """Return the node ID of the last known leader, or "" if there is none."""
        leader = self._SyncObj__raftLeader
        return str(leader.id) if leader is not None else ""

    def commit_index(self) -> int:
        return int(self._SyncObj__raftCommitIndex)

    def applied_index(self) -> int:
        return int(self._SyncObj__raftLastApplied)

    def term_start_index(self) -> int:
        """Return the index of the no-op entry that started this leader's term."""
        return int(self._SyncObj__noopIDx or 0)

    def is_voter(self) -> bool:
        return self._context.me in self._journal.membership.voter_ids

    def due_at(self) -> float:
        """Return the time of the next Raft heartbeat or election timeout, or infinity if neither is scheduled."""
        if self.is_leading():
            return float(self._SyncObj__newAppendEntriesTime) if self.followers() else math.inf
        return float(self._SyncObj__raftElectionDeadline) if self.is_voter() else math.inf

    def recently_active(self) -> set[str]:
        """Return the leader itself and the members that responded to it within the last election timeout."""
        since = self._context.clock() - self._context.settings.election_min_seconds
        active = {node.id for node, at in self._SyncObj__lastResponseTime.items() if at >= since}
        return active | {self._context.me}

    # -- Used by `replication.py`

    def followers(self) -> list[str]:
        return self._followers

    def next_index(self, peer: str) -> int:
        return int(self._SyncObj__raftNextIndex[LibraryNodeId.of(peer)])

    def set_next_index(self, peer: str, index: int) -> None:
        self._SyncObj__raftNextIndex[LibraryNodeId.of(peer)] = index

    def match_index(self, peer: str) -> int:
        return int(self._SyncObj__raftMatchIndex.get(LibraryNodeId.of(peer), 0))

    def record_response(self, peer: str) -> None:
        """Record that a follower has just responded, so that the leader counts it as reachable. This is for responses that
        bypass the pysyncobj library, such as snapshot acknowledgements.
        """
        self._SyncObj__lastResponseTime[LibraryNodeId.of(peer)] = self._context.clock()

    # -- Commands

    def append(self, data: bytes, kind: int) -> LogEntry:
        """Append an entry to the leader's log, bypassing pysyncobj's command queue, which reports neither index nor term."""
        entry = LogEntry(data, self._journal.last.index + 1, self.term(), kind)
        self._journal.add(*entry)
        return entry

    def apply_membership(self, departing: Collection[str] = ()) -> None:
        """Load the Raft membership from the log into the pysyncobj library. Members in `departing`, which are being removed,
        still receive entries as learners do, so that they learn of their removal.

        This replaces the library's membership changes, which allow a second change while the first is uncommitted, replay old
        changes at every start, count a new member's vote immediately, and are decoded with pickle.
        """
        membership, me = self._journal.membership, self._context.me
        others = {LibraryNodeId.of(member) for member in sorted(membership.voter_ids) if member != me}
        learners = {
            LibraryNodeId.of(member) for member in sorted(membership.learner_ids | set(departing)) if member != me
        } - others
        for left in set(self._SyncObj__raftNextIndex) - others - learners:
            for known in (self._SyncObj__raftNextIndex, self._SyncObj__raftMatchIndex, self._SyncObj__lastResponseTime):
                known.pop(left, None)
        for new in (others | learners) - set(self._SyncObj__raftNextIndex):
            self._SyncObj__raftNextIndex[new] = self._journal.last.index + 1
            self._SyncObj__raftMatchIndex[new] = 0
            self._SyncObj__lastResponseTime[new] = self._context.clock()
        self._SyncObj__otherNodes, self._SyncObj__readonlyNodes = others, learners
        self._followers = sorted(node.id for node in others | learners)

    def connected(self, peer: str) -> None:
        self._SyncObj__connectedNodes.add(LibraryNodeId.of(peer))

    def disconnected(self, peer: str) -> None:
        self._SyncObj__connectedNodes.discard(LibraryNodeId.of(peer))
        if self.leader() == peer and not self.is_leading():
            # A closed connection reveals a crashed leader long before the election timeout. If the leader is still alive, the
            # other members still hear from it and refuse to vote.
            self._leader_contact_at = _IMMEDIATELY
            soon = self._context.clock() + self._context.random.uniform(0, self._context.settings.election_min_seconds / 2)
            self._SyncObj__raftElectionDeadline = min(soon, self._SyncObj__raftElectionDeadline)

    def send_heartbeats(self) -> None:
        """Send heartbeats now, without waiting for the heartbeat interval."""
        self._context.replicate(True)

    def advance(self) -> None:
        """Run one pysyncobj tick: campaign, commit, apply and send heartbeats, as each becomes due."""
        self._onTick(0.0)

    def campaign(self) -> None:
        """Start an election on the next tick, without waiting for the election timeout."""
        self._SyncObj__raftElectionDeadline = _IMMEDIATELY

    def send_timeout_now(self, peer: str) -> None:
        """Send TimeoutNow to a fully caught-up member to transfer leadership to it."""
        self._context.send(peer, TimeoutNow(epoch=self._epoch(), term=self.term()))

    def step_down(self) -> None:
        """Become a follower, and delay this member's next election so that other members campaign first."""
        self._SyncObj__setState(_FOLLOWER)
        self._SyncObj__raftLeader = None
        self._SyncObj__raftElectionDeadline = self._context.clock() + 2 * self._context.settings.election_max_seconds

    def installed(self, index: int) -> None:
        """Advance the applied and commit indexes after a snapshot replaced the log up to `index`."""
        self._SyncObj__raftLastApplied = index
        self._SyncObj__raftCommitIndex = max(index, self._SyncObj__raftCommitIndex)

    # -- Messages

    def receive(self, peer: str, message: AnyMessage) -> None:
        """Handle an election or log replication message from a peer."""
        if message.term < self.term() and not isinstance(message, PreVoteRequest | PreVoteResponse | StaleTerm):
            # The library ignores messages from old terms, so a leader that was partitioned would never learn that it is
            # deposed. Its followers, which do not vote while they hear from a leader, could not elect another.
            self.send_stale_term(peer)
            return
        match message:
            case PreVoteRequest():
                self._handle_pre_vote_request(peer, message)
            case PreVoteResponse():
                self._handle_pre_vote_response(peer, message)
            case VoteRequest():
                # Leader stickiness: a member that cannot reach the leader must not depose it.
                if message.forced or not self._has_live_leader():
                    self._pass_to_library(
                        peer,
                        {
                            "type": "request_vote",
                            "term": message.term,
                            "last_log_index": message.last_index,
                            "last_log_term": message.last_term,
                        },
                    )
            case VoteResponse():
                self._handle_vote_response(peer, message)
            case AppendEntries():
                self._handle_append_entries(peer, message)
            case AppendEntriesResponse():
                self._handle_append_response(peer, message)
            case StaleTerm():
                if message.term > self.term():
                    self._SyncObj__setCurrentTerm(message.term, None)
                    self._SyncObj__setState(_FOLLOWER)
                    self._SyncObj__raftLeader = None
            case TimeoutNow():
                if self.is_voter() and self.leader() == peer:
                    self._pass_to_library(peer, {"type": "timeout_now", "term": message.term})
                    # the library uses 0, which is not in the past on every clock
                    self._SyncObj__raftElectionDeadline = _IMMEDIATELY
            case _:
                raise ValueError(f"pysyncobj cannot handle a {type(message).__name__} message")

    def send_stale_term(self, peer: str) -> None:
        self._context.send(peer, StaleTerm(epoch=self._epoch(), term=self.term()))

    def acknowledge_entries(self, peer: str, next_index: int, round_number: int) -> None:
        """Tell the leader that the local log matches its log below `next_index`. Those entries must be committed."""
        self._response_round = round_number
        self._send_append_response(peer, next_index, success=True)

    def acknowledge_leader(self, peer: str, term: int, commit: int) -> None:
        """Accept `peer` as the leader of `term`.

        `commit` must not exceed the last index known to match the leader's log, because the library applies entries up to it
        without checking them.
        """
        self._leader_contact_at = self._context.clock()
        self._pre_votes, self._may_campaign = None, False
        self._pass_to_library(peer, {"type": "append_entries", "term": term, "commit_index": commit})

    def _pass_to_library(self, peer: str, message: dict[str, Any]) -> None:
        self._SyncObj__onMessageReceived(LibraryNodeId.of(peer), message)

    def send_library_message(self, peer: str, message: dict[str, Any]) -> None:
        """Convert an outgoing Raft message from the pysyncobj library's dict format to stackd's wire format, and send it to
        `peer`.

        Every message gets the sender's term. The library's acknowledgements have none, so a stale one could be counted in a
        later term.
        """
        epoch, term = self._epoch(), self.term()
        match message["type"]:
            case "request_vote":
                last = self._journal.last
                outgoing: AnyMessage = VoteRequest(
                    epoch=epoch, term=term, last_index=last.index, last_term=last.term, forced=self._forced
                )
            case "response_vote":
                outgoing = VoteResponse(epoch=epoch, term=term)
            case "next_node_idx":
                outgoing = AppendEntriesResponse(
                    epoch=epoch,
                    term=term,
                    next_index=message["next_node_idx"],
                    round=self._response_round,
                    success=message["success"],
                    reset=message["reset"],
                )
            case other:
                raise ValueError(f"pysyncobj sent an unexpected {other} message")
        self._context.send(peer, outgoing)

    # -- Log replication

    def _handle_append_entries(self, peer: str, message: AppendEntries) -> None:
        """Handle AppendEntries from the leader.

        The library always truncates its log after the entry that precedes the batch, so a delayed or duplicate batch, or even a
        heartbeat, would remove acknowledged entries. Entries that are already present are therefore skipped here, and the
        library sees only batches whose first entry is new or conflicts with its log.
        """
        self._response_round = message.round
        journal, entries = self._journal, message.entries
        previous, term = message.previous_index, message.previous_term
        if previous < journal.anchor.index:  # entries in our snapshot are committed, so they match the leader's
            entries = entries[journal.anchor.index - previous :]
            previous, term = journal.anchor.index, journal.anchor.term
        known = journal.term_at(previous)
        if known is not None and known != term:
            # Skip the whole conflicting term; the library would back up one entry per round trip.
            self._reject_entries(peer, message, journal.first_of_term(previous))
            return
        if known is None:
            self._reject_entries(peer, message, journal.last.index + 1)
            return
        same = 0
        while same < len(entries) and journal.term_at(entries[same].index) == entries[same].term:
            same += 1
        if same:
            previous, term = entries[same - 1].index, entries[same - 1].term
        if same == len(entries):
            self.acknowledge_leader(peer, message.term, min(message.commit, previous))
            self._send_append_response(peer, previous + 1, success=True)
            return
        self._leader_contact_at = self._context.clock()
        self._pre_votes, self._may_campaign = None, False
        self._pass_to_library(
            peer,
            {
                "type": "append_entries",
                "term": message.term,
                "commit_index": message.commit,
                "prevLogIdx": previous,
                "prevLogTerm": term,
                "entries": entries[same:],
            },
        )

    def _reject_entries(self, peer: str, message: AppendEntries, next_index: int) -> None:
        self.acknowledge_leader(peer, message.term, self.commit_index())
        self._send_append_response(peer, next_index, success=False)

    def _send_append_response(self, peer: str, next_index: int, *, success: bool) -> None:
        self.send_library_message(
            peer, {"type": "next_node_idx", "next_node_idx": next_index, "success": success, "reset": not success}
        )

    def _handle_append_response(self, peer: str, message: AppendEntriesResponse) -> None:
        """Validate a follower's AppendEntries response and pass it to the pysyncobj Raft library, which does no validation
        itself.

        Responses from another term, from non-members, or about nonexistent entries are dropped.
        """
        if not self.is_leading() or message.term != self.term() or LibraryNodeId.of(peer) not in self._SyncObj__raftNextIndex:
            return
        if not 1 <= message.next_index <= self._journal.last.index + 1:
            return
        next_index = self.next_index(peer)
        self._pass_to_library(
            peer,
            {
                "type": "next_node_idx",
                "next_node_idx": message.next_index,
                "reset": message.reset,
                "success": message.success,
            },
        )
        if message.success:
            # The library rewinds next_index to the acknowledged entry, which would resend everything in flight.
            self.set_next_index(peer, max(next_index, message.next_index))

    # -- Elections

    def _onTick(self, timeToWait: float = 0.0) -> None:
        """Run one round of the pysyncobj Raft library's periodic work, adding a PreVote phase before each election.

        Without PreVote, a partitioned member keeps incrementing its term and deposes the leader when it reconnects.
        """
        is_due = not self.is_leading() and self._SyncObj__raftElectionDeadline < self._context.clock()
        if not self.is_voter():
            self._SyncObj__raftElectionDeadline = math.inf  # the library has no concept of learners
        elif is_due and not self._may_campaign and not self._SyncObj__transferInProgress:
            self._request_pre_votes()
        self._forced = self._SyncObj__transferInProgress
        super()._onTick(timeToWait)
        if self.is_leading() or self._SyncObj__raftState == _CANDIDATE:
            self._may_campaign = False

    def _request_pre_votes(self) -> None:
        last, next_term = self._journal.last, self.term() + 1
        self._SyncObj__raftElectionDeadline = self._context.clock() + self._SyncObj__generateRaftTimeout()
        self._pre_votes = {self._context.me}
        request = PreVoteRequest(
            epoch=self._epoch(), term=self.term(), next_term=next_term, last_index=last.index, last_term=last.term
        )
        for node in self._SyncObj__otherNodes:
            self._context.send(node.id, request)
        self._campaign_if_pre_vote_won()

    def _handle_pre_vote_request(self, peer: str, message: PreVoteRequest) -> None:
        last = self._journal.last
        if message.next_term <= self.term():
            self.send_stale_term(peer)
        elif not self._has_live_leader() and (message.last_term, message.last_index) >= (last.term, last.index):
            self._context.send(peer, PreVoteResponse(epoch=self._epoch(), term=self.term(), next_term=message.next_term))

    def _handle_pre_vote_response(self, peer: str, message: PreVoteResponse) -> None:
        if self._pre_votes is not None and message.next_term == self.term() + 1:
            self._pre_votes.add(peer)
            self._campaign_if_pre_vote_won()

    def _campaign_if_pre_vote_won(self) -> None:
        if self._pre_votes is not None and self._journal.membership.is_quorum(self._pre_votes):
            self._pre_votes, self._may_campaign = None, True
            self._SyncObj__raftElectionDeadline = _IMMEDIATELY

    def _handle_vote_response(self, peer: str, message: VoteResponse) -> None:
        """Count at most one Raft vote per voter and term. Unpatched pysyncobj would count duplicate messages."""
        if message.term != self.term() or peer not in self._journal.membership.voter_ids:
            return
        if self._voted[0] != message.term:
            self._voted = (message.term, set())
        if peer not in self._voted[1]:
            self._voted[1].add(peer)
            self._pass_to_library(peer, {"type": "response_vote", "term": message.term})

    def _has_live_leader(self) -> bool:
        """Return True if there is a live leader, in which case this member refuses to vote for other candidates."""
        if self.is_leading():
            return self._journal.membership.is_quorum(self.recently_active())
        return self.hears_leader()

    def hears_leader(self) -> bool:
        """Return True if this follower has heard from its leader within the last election timeout."""
        return (
            bool(self.leader())
            and self._context.clock() - self._leader_contact_at < self._context.settings.election_min_seconds
        )

    def _epoch(self) -> int:
        return self._journal.membership.epoch

    # -- Overrides of library internals

    def _SyncObj__generateRaftTimeout(self) -> float:
        """Return a random Raft election timeout. Unlike pysyncobj, use this node's own random generator, so that simulations
        are reproducible from a seed.
        """
        return self._context.random.uniform(
            self._context.settings.election_min_seconds, self._context.settings.election_max_seconds
        )

    def _SyncObj__doApplyCommand(self, data: bytes) -> None:
        """Pass the next committed Raft entry to stackd's callback, which cannot fail.

        The overridden pysyncobj method would unpickle the entry and execute it as a call. If that raised, the library would
        retry on every tick and stop sending heartbeats.
        """
        self._context.apply(self._journal.entry(self.applied_index() + 1))

    def _SyncObj__sendAppendEntries(self) -> None:
        """Send Raft entries and heartbeats to followers with stackd's own replication code instead of pysyncobj's.

        The library's version floods a follower that is waiting for a snapshot, splits large entries (using pickle) in a way
        that the receiver cannot always reassemble, copies the rest of the log for each batch, and has no flow control.
        """
        self._SyncObj__newAppendEntriesTime = self._context.clock() + self._context.settings.heartbeat_seconds
        self._context.replicate(True)

    def _checkCommandsToApply(self) -> None:
        """Do nothing, to disable the pysyncobj library's queue of proposed commands. stackd appends entries to the Raft log
        directly.
        """

    def _SyncObj__tryLogCompaction(self) -> None:
        """Do nothing, to disable the pysyncobj library's log compaction, which would fork the process or block the Raft thread
        to pickle the state. stackd writes its own snapshots in the background.
        """

    def _SyncObj__setState(self, state: int) -> None:
        """Change this member's Raft role. A leader that steps down gets a new election timeout, because the old one was set
        before it was elected and would expire at once.
        """
        if self.is_leading() and state != _LEADER:
            self._SyncObj__raftElectionDeadline = self._context.clock() + self._SyncObj__generateRaftTimeout()
        super()._SyncObj__setState(state)
