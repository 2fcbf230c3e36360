"""Deliberate bugs in the Raft node, which the simulation must detect (mutation tests).

Some remove a workaround for a pysyncobj defect; others are plausible mistakes in stackd's own code. Each bug is a function that
applies a monkeypatch. Defects too rare for random runs are covered by the scenarios in `tests/unit/raft/test_audit_*.py`.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
import pytest

from stackd.raft import changes, installation, storage
from stackd.raft.changes import Changes
from stackd.raft.frame import Record
from stackd.raft.hardened import Hardened, Name
from stackd.raft.journal import Journal
from stackd.raft.leaderterm import LeaderTerm
from stackd.raft.message import AnyMessage, Append, AskVote, decode_message, encode_message
from stackd.raft.node import Node
from stackd.raft.reads import Reads
from stackd.raft.wal import Log

FOREVER = 1 << 60


def late_batches_truncate(patch: pytest.MonkeyPatch) -> None:
    """Inject pysyncobj's behaviour of always truncating the log after the entry that precedes a batch."""

    def take(self: Hardened, peer: str, message: Append) -> None:
        self._response_round = message.round
        told = {
            "type": "append_entries",
            "term": message.term,
            "commit_index": message.commit,
            "prevLogIdx": message.previous_index,
            "prevLogTerm": message.previous_term,
            "entries": message.entries,
        }
        self._pass_to_library(peer, told)

    patch.setattr(Hardened, "_handle_append_entries", take)


def entries_are_committed_unverified(patch: pytest.MonkeyPatch) -> None:
    """Inject pysyncobj's behaviour of accepting the leader's commit index even when the logs do not match."""
    refuse = Hardened._reject_entries

    def refuse_and_commit(self: Hardened, peer: str, message: Append, next_index: int) -> None:
        self.acknowledge_leader(peer, message.term, message.commit)
        refuse(self, peer, message, next_index)

    patch.setattr(Hardened, "_reject_entries", refuse_and_commit)


def votes_are_forgotten_at_a_restart(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Journal, "getVotedForNodeId", lambda self: None)


def votes_go_to_shorter_logs(patch: pytest.MonkeyPatch) -> None:
    receive = Hardened.receive

    def receive_credulously(self: Hardened, peer: str, message: AnyMessage) -> None:
        if isinstance(message, AskVote):
            message = msgspec.structs.replace(message, last_index=FOREVER, last_term=FOREVER)
        receive(self, peer, message)

    patch.setattr(Hardened, "receive", receive_credulously)
    patch.setattr(Hardened, "_request_pre_votes", _campaign_at_once)


def _campaign_at_once(self: Hardened) -> None:
    self._may_campaign = True


def absent_members_do_not_count(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug that computes the majority from the connected members only."""

    connected, disconnected = Hardened.connected, Hardened.disconnected

    def come(self: Hardened, peer: str) -> None:
        connected(self, peer)
        self.record_response(peer)
        if peer in self._journal.membership.voter_ids:
            self._SyncObj__otherNodes.add(Name(peer))

    def go(self: Hardened, peer: str) -> None:
        disconnected(self, peer)
        self._SyncObj__otherNodes.discard(Name(peer))

    patch.setattr(Hardened, "connected", come)
    patch.setattr(Hardened, "disconnected", go)


def nothing_is_synced(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Log, "sync", lambda self: None)


def answers_leave_before_the_sync(patch: pytest.MonkeyPatch) -> None:
    def send_at_once(self: Node, peer: str, message: AnyMessage) -> None:
        self._peers.send(peer, encode_message(message))

    patch.setattr(Node, "_hold", send_at_once)


def a_leader_acknowledges_by_itself(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug that acknowledges an entry as soon as the leader has written it locally."""

    def written(self: LeaderTerm) -> None:
        for index in self._unwritten:
            self.applied(index)
        self._unwritten.clear()

    patch.setattr(LeaderTerm, "written", written)


def failed_writes_are_not_undone(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Journal, "roll_back", Journal._settle)


def proposers_are_forgotten(patch: pytest.MonkeyPatch) -> None:
    """Inject pysyncobj's behaviour of leaving proposals pending forever when the leader steps down."""
    end = LeaderTerm.end

    def end_silently(self: LeaderTerm, why: str, leader: str) -> None:
        self._waiting.clear()
        end(self, why, leader)

    patch.setattr(LeaderTerm, "end", end_silently)


def reads_trust_old_answers(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug that confirms reads with stale responses from a majority that may have a new leader."""
    answered = Reads.answered
    patch.setattr(Reads, "answered", lambda self, peer, number: answered(self, peer, FOREVER))


def leaders_speak_before_they_know(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug that announces leadership and serves reads before the term's no-op entry is applied."""
    patch.setattr(Hardened, "term_start_index", lambda self: 0)


def members_change_many_at_a_time(patch: pytest.MonkeyPatch) -> None:
    """Inject pysyncobj's behaviour of allowing concurrent membership changes; its own check is dead code."""
    patch.setattr(Changes, "_check_settled", lambda self: None)


def levels_go_up_before_everyone_can(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Changes, "_common_level", lambda self: self._settings.feature_level)


def nobody_looks_at_the_level(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug that lets a downgraded member process entries above its feature level."""
    for module in (changes, installation, storage):
        patch.setattr(module, "check_level", lambda membership, readable: None)


def a_new_key_seals_the_old_segment(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug that uses a new key in the current segment, whose header still names the old key."""
    write = Log.write

    def write_sealed_anew(self: Log, records: Sequence[Record]) -> int:
        self._sealer = self._keys.current
        self._codec._sealer = self._sealer
        return write(self, records)

    patch.setattr(Log, "write", write_sealed_anew)


def epochs_do_not_count(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug that accepts messages from members that missed a quorum recovery."""
    receive = Node._receive

    def receive_from_anyone(self: Node, peer: str, data: bytes) -> None:
        message = msgspec.structs.replace(decode_message(data), epoch=self.membership.epoch)
        receive(self, peer, encode_message(message))

    patch.setattr(Node, "_receive", receive_from_anyone)


SHOWN_BY = {epochs_do_not_count: "quorum_is_lost"}
"""The fault kind to favour for each bug that shows only after that kind of fault."""

BUGS = (
    late_batches_truncate,
    entries_are_committed_unverified,
    votes_are_forgotten_at_a_restart,
    votes_go_to_shorter_logs,
    absent_members_do_not_count,
    nothing_is_synced,
    answers_leave_before_the_sync,
    a_leader_acknowledges_by_itself,
    failed_writes_are_not_undone,
    proposers_are_forgotten,
    reads_trust_old_answers,
    leaders_speak_before_they_know,
    members_change_many_at_a_time,
    levels_go_up_before_everyone_can,
    nobody_looks_at_the_level,
    a_new_key_seals_the_old_segment,
    epochs_do_not_count,
)
