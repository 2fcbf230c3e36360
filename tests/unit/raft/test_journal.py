"""Tests that the in-memory Raft journal stays consistent with the WAL across truncations, failures, snapshots and restarts."""

from __future__ import annotations

import pytest

from stackd.base.errors import StackdError
from stackd.base.records import encode
from stackd.raft.entry import StorageFailed
from stackd.raft.frame import Kind
from stackd.raft.journal import Journal
from stackd.raft.membership import Membership
from stackd.raft.state import EntryPosition
from stackd.raft.storage import open_storage
from tests.support.builders.raft import SEALER, US, a_disk_with_a_log
from tests.support.raft.memory_disk import MemoryDisk

ALONE = Membership.sole("member1")


def a_journal(disk: MemoryDisk, count: int = 0) -> Journal:
    """Return a journal with `count` durable entries of term 1."""
    journal = opened(disk)
    journal.setCurrentTerm(1, None)
    for index in range(1, count + 1):
        journal.add(b"%d" % index, index, 1)
    written(journal)
    return journal


def opened(disk: MemoryDisk) -> Journal:
    return open_storage(disk, SEALER, US, ALONE).journal


def written(journal: Journal) -> None:
    journal.write()
    journal.sync()


def entries_of(journal: Journal) -> list[tuple[int, int, bytes]]:
    return [(entry.index, entry.term, entry.data) for entry in journal[1:]]


def a_change(index: int, member: str) -> bytes:
    return encode(ALONE.with_member(member, f"{member}:1").at_index(index))


def test_journal_restores_entries_term_and_vote_after_a_restart() -> None:
    disk = a_disk_with_a_log()
    journal = a_journal(disk, 2)
    journal.setCurrentTerm(5, "member2")
    written(journal)
    again = opened(disk.after_kill())
    assert entries_of(again) == [(1, 1, b"1"), (2, 1, b"2")]
    assert (again.getCurrentTerm(), again.getVotedForNodeId()) == (5, "member2")


def test_rolling_back_the_in_memory_raft_log_undoes_changes_that_failed_to_reach_the_disk() -> None:
    disk = a_disk_with_a_log()
    journal = a_journal(disk, 3)
    before = entries_of(journal)
    journal.deleteEntriesFrom(2)
    journal.add(b"x", 2, 2)
    journal.deleteEntriesFrom(1)
    journal.add(a_change(1, "member2"), 1, 2, Kind.MEMBERS)
    disk.capacity_bytes = 0
    with pytest.raises(StorageFailed):
        journal.write()
    journal.roll_back()
    assert entries_of(journal) == before
    assert journal.membership == ALONE
    disk.capacity_bytes = None
    journal.add(b"4", 4, 1)
    written(journal)
    assert entries_of(opened(disk.after_kill())) == entries_of(journal)


def test_journal_truncation_survives_a_restart() -> None:
    disk = a_disk_with_a_log()
    journal = a_journal(disk, 3)
    journal.deleteEntriesFrom(2)
    journal.add(b"x", 2, 2)
    written(journal)
    assert entries_of(opened(disk.after_kill())) == [(1, 1, b"1"), (2, 2, b"x")]


def test_journal_refuses_to_truncate_committed_entries() -> None:
    journal = a_journal(a_disk_with_a_log(), 3)
    journal.setRaftCommitIndex(2)
    journal.deleteEntriesFrom(3)
    with pytest.raises(StackdError) as refused:
        journal.deleteEntriesFrom(2)
    assert refused.value.code == "raft.log.contradicted"


def test_raft_membership_comes_from_the_last_membership_entry_in_the_log() -> None:
    disk = a_disk_with_a_log()
    journal = a_journal(disk, 1)
    journal.add(a_change(2, "member2"), 2, 1, Kind.MEMBERS)
    journal.add(a_change(3, "member3"), 3, 1, Kind.MEMBERS)
    written(journal)
    assert journal.membership.learner_ids == {"member3"}
    assert opened(disk.after_kill()).membership == journal.membership
    assert journal.membership_at(2).learner_ids == {"member2"}
    journal.deleteEntriesFrom(3)
    assert journal.membership.learner_ids == {"member2"}


def test_raft_log_uses_the_membership_received_on_joining_until_it_catches_up() -> None:
    join_membership = ALONE.with_member("member9", "member9:1").at_index(3)
    journal = open_storage(a_disk_with_a_log(), SEALER, US, join_membership).journal
    for index, member in ((1, "member2"), (2, "member3")):
        journal.add(a_change(index, member), index, 1, Kind.MEMBERS)
        assert journal.membership == join_membership
    journal.add(a_change(3, "member9"), 3, 1, Kind.MEMBERS)
    journal.add(a_change(4, "member4"), 4, 1, Kind.MEMBERS)
    assert journal.membership.learner_ids == {"member4"}


def test_journal_compaction_keeps_the_configured_number_of_entries_in_memory() -> None:
    disk = a_disk_with_a_log()
    journal = a_journal(disk, 20)
    storage = open_storage(disk.after_kill(), SEALER, US, ALONE)
    storage.snapshots.write(EntryPosition(15, 1), [b"state"], encode(ALONE))
    journal = storage.journal
    journal.compact(EntryPosition(15, 1), kept_entries=5)
    assert journal.anchor == EntryPosition(10, 1)
    assert journal.snapshot == EntryPosition(15, 1)
    assert journal.term_at(9) is None
    assert journal.entry(12).data == b"12"
    assert journal.last == EntryPosition(20, 1)


def test_raft_replication_batch_is_limited_in_bytes_and_has_only_entries_written_to_the_wal() -> None:
    journal = a_journal(a_disk_with_a_log(), 0)
    for index in range(1, 6):
        journal.add(b"x" * 100, index, 1)
    assert journal.batch(1, 1000) == []
    written(journal)
    journal.add(b"unwritten", 6, 1)
    assert [len(journal.batch(1, size)) for size in (1, 150, 10_000)] == [1, 2, 5]
    assert journal.written_index == 5


def test_search_for_the_first_raft_entry_of_a_term_never_returns_a_committed_index() -> None:
    journal = a_journal(a_disk_with_a_log(), 6)
    assert journal.first_of_term(6) == 1
    journal.setRaftCommitIndex(4)
    assert journal.first_of_term(6) == 5


def test_undoing_a_failed_raft_log_truncation_does_not_mark_the_restored_entries_as_committed() -> None:
    disk = a_disk_with_a_log()
    journal = a_journal(disk, 3)
    journal.deleteEntriesFrom(3)
    journal.add(b"x", 3, 2)
    journal.setRaftCommitIndex(3)
    disk.capacity_bytes = 0
    with pytest.raises(StorageFailed):
        journal.write()
    journal.roll_back()
    assert entries_of(journal)[-1] == (3, 1, b"3")
    assert journal.getRaftCommitIndex() == 2


def test_raft_log_compaction_does_not_mark_entries_still_only_in_memory_as_written_to_disk() -> None:
    journal = a_journal(a_disk_with_a_log(), 5)
    journal.add(b"unwritten", 6, 1)
    journal.compact(EntryPosition(4, 1), kept_entries=0)
    assert journal.written_index == 5
    assert [entry.index for entry in journal.batch(5, 1000)] == [5]
    journal.roll_back()
    assert journal.last == EntryPosition(5, 1)
