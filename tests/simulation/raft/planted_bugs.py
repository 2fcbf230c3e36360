"""Deliberate bugs in the Raft node, which the simulation must detect (mutation tests).

Some remove a workaround for a pysyncobj defect; others are plausible mistakes in stackd's own code. Each bug is a function that
applies a monkeypatch. Defects too rare for random runs are covered by the scenarios in `tests/unit/raft/test_audit_*.py`.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
import pytest

from stackd.raft import membership_changes, snapshot_receiver, storage
from stackd.raft.frame import FileRecord
from stackd.raft.hardened import HardenedSyncObj, LibraryNodeId
from stackd.raft.journal import Journal
from stackd.raft.leader_term import LeaderTerm
from stackd.raft.membership_changes import MembershipChanges
from stackd.raft.message import AnyMessage, AppendEntries, VoteRequest, decode_message, encode_message
from stackd.raft.node import Node
from stackd.raft.reads import ReadIndexQueue
from stackd.raft.wal import WriteAheadLog

FOREVER = 1 << 60


def late_batches_truncate(patch: pytest.MonkeyPatch) -> None:
    """Inject pysyncobj's behaviour of always truncating the log after the entry that precedes a batch."""

    def take(self: HardenedSyncObj, peer: str, message: AppendEntries) -> None:
        self._response_round = message.round
        library_message = {
            "type": "append_entries",
            "term": message.term,
            "commit_index": message.commit,
            "prevLogIdx": message.previous_index,
            "prevLogTerm": message.previous_term,
            "entries": message.entries,
        }
        self._pass_to_library(peer, library_message)

    patch.setattr(HardenedSyncObj, "_handle_append_entries", take)


def entries_are_committed_unverified(patch: pytest.MonkeyPatch) -> None:
    """Inject pysyncobj's behaviour of accepting the leader's commit index even when the logs do not match."""
    refuse = HardenedSyncObj._reject_entries

    def refuse_and_commit(self: HardenedSyncObj, peer: str, message: AppendEntries, next_index: int) -> None:
        self.acknowledge_leader(peer, message.term, message.commit)
        refuse(self, peer, message, next_index)

    patch.setattr(HardenedSyncObj, "_reject_entries", refuse_and_commit)


def votes_are_forgotten_at_a_restart(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Journal, "getVotedForNodeId", lambda self: None)


def votes_go_to_shorter_logs(patch: pytest.MonkeyPatch) -> None:
    receive = HardenedSyncObj.receive

    def receive_credulously(self: HardenedSyncObj, peer: str, message: AnyMessage) -> None:
        if isinstance(message, VoteRequest):
            message = msgspec.structs.replace(message, last_index=FOREVER, last_term=FOREVER)
        receive(self, peer, message)

    patch.setattr(HardenedSyncObj, "receive", receive_credulously)
    patch.setattr(HardenedSyncObj, "_request_pre_votes", _campaign_at_once)


def _campaign_at_once(self: HardenedSyncObj) -> None:
    self._may_campaign = True


def absent_members_do_not_count(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug that computes the majority from the connected members only."""

    connected, disconnected = HardenedSyncObj.connected, HardenedSyncObj.disconnected

    def come(self: HardenedSyncObj, peer: str) -> None:
        connected(self, peer)
        self.record_response(peer)
        if peer in self._journal.membership.voter_ids:
            self._SyncObj__otherNodes.add(LibraryNodeId(peer))

    def go(self: HardenedSyncObj, peer: str) -> None:
        disconnected(self, peer)
        self._SyncObj__otherNodes.discard(LibraryNodeId(peer))

    patch.setattr(HardenedSyncObj, "connected", come)
    patch.setattr(HardenedSyncObj, "disconnected", go)


def nothing_is_synced(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(WriteAheadLog, "sync", lambda self: None)


def responses_are_sent_before_the_sync(patch: pytest.MonkeyPatch) -> None:
    def send_at_once(self: Node, peer: str, message: AnyMessage) -> None:
        self._peers.send(peer, encode_message(message))

    patch.setattr(Node, "_send_after_sync", send_at_once)


def a_leader_acknowledges_by_itself(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug that acknowledges an entry as soon as the leader has written it locally."""

    def written(self: LeaderTerm) -> None:
        for index in self._unwritten:
            self.on_applied(index)
        self._unwritten.clear()

    patch.setattr(LeaderTerm, "on_written", written)


def failed_writes_are_not_undone(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Journal, "roll_back", Journal._mark_written)


def proposals_stay_pending_after_step_down(patch: pytest.MonkeyPatch) -> None:
    """Inject pysyncobj's behaviour of leaving proposals pending forever when the leader steps down."""
    end = LeaderTerm.end

    def end_silently(self: LeaderTerm, why: str, leader: str) -> None:
        self._waiting.clear()
        end(self, why, leader)

    patch.setattr(LeaderTerm, "end", end_silently)


def reads_accept_stale_responses(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug that confirms reads with stale responses from a majority that may have a new leader."""
    answered = ReadIndexQueue.on_response
    patch.setattr(ReadIndexQueue, "on_response", lambda self, peer, number: answered(self, peer, FOREVER))


def leadership_is_announced_too_early(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug that announces leadership and serves reads before the term's no-op entry is applied."""
    patch.setattr(HardenedSyncObj, "term_start_index", lambda self: 0)


def members_change_many_at_a_time(patch: pytest.MonkeyPatch) -> None:
    """Inject pysyncobj's behaviour of allowing concurrent membership changes; its own check is dead code."""
    patch.setattr(MembershipChanges, "_check_no_pending_change", lambda self: None)


def feature_level_rises_too_early(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(MembershipChanges, "_common_level", lambda self: self._settings.feature_level)


def feature_level_is_not_checked(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug that lets a downgraded member process entries above its feature level."""
    for module in (membership_changes, snapshot_receiver, storage):
        patch.setattr(module, "check_level", lambda membership, readable: None)


def a_new_key_seals_the_old_segment(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug that uses a new key in the current segment, whose header still names the old key."""
    write = WriteAheadLog.write

    def write_sealed_anew(self: WriteAheadLog, records: Sequence[FileRecord]) -> int:
        self._sealer = self._keys.current
        self._codec._sealer = self._sealer
        return write(self, records)

    patch.setattr(WriteAheadLog, "write", write_sealed_anew)


def epochs_are_ignored(patch: pytest.MonkeyPatch) -> None:
    """Inject a bug that accepts messages from members that missed a quorum recovery."""
    receive = Node._receive

    def receive_from_anyone(self: Node, peer: str, data: bytes) -> None:
        message = msgspec.structs.replace(decode_message(data), epoch=self.membership.epoch)
        receive(self, peer, encode_message(message))

    patch.setattr(Node, "_receive", receive_from_anyone)


SHOWN_BY = {epochs_are_ignored: "quorum_is_lost"}
"""The fault kind to favour for each bug that shows only after that kind of fault."""

BUGS = (
    late_batches_truncate,
    entries_are_committed_unverified,
    votes_are_forgotten_at_a_restart,
    votes_go_to_shorter_logs,
    absent_members_do_not_count,
    nothing_is_synced,
    responses_are_sent_before_the_sync,
    a_leader_acknowledges_by_itself,
    failed_writes_are_not_undone,
    proposals_stay_pending_after_step_down,
    reads_accept_stale_responses,
    leadership_is_announced_too_early,
    members_change_many_at_a_time,
    feature_level_rises_too_early,
    feature_level_is_not_checked,
    a_new_key_seals_the_old_segment,
    epochs_are_ignored,
)
