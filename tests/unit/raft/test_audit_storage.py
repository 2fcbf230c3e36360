"""Defects of stock pysyncobj in persistence, and proof that stackd's WAL and snapshots lack them."""

from __future__ import annotations

import errno
import mmap
import os
from pathlib import Path
from random import Random
from typing import Any

import pysyncobj.journal
import pytest
from pysyncobj.journal import FileJournal, MemoryJournal

from stackd.raft.frame import RaftIdentity
from stackd.raft.message import AnyMessage, AppendEntriesResponse, decode_message
from stackd.raft.recovery import read_log
from tests.support.builders.raft import SEALER
from tests.support.raft.memory_disk import Crash, MemoryDisk, Operation
from tests.unit.raft.audit_cluster import InFlightMessage
from tests.unit.raft.audit_ours import HardenedCluster
from tests.unit.raft.audit_stock import StockCluster


class CountingMap(mmap.mmap):
    """An mmap that counts its flushes."""

    flushes = 0

    def flush(self, *args: Any) -> None:
        CountingMap.flushes += 1
        super().flush(*args)


def a_journal(path: Path, entries: int) -> FileJournal:
    journal = FileJournal(str(path))
    for index in range(1, entries + 1):
        journal.add(b"entry", index, 1)
    return journal


def indexes(journal: FileJournal) -> list[int]:
    return [entry[1] for entry in journal[:]]


def test_stock_pysyncobj_journal_never_syncs_to_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """For stackd's behaviour, see `test_acknowledged_write_survives_losing_unsynced_data`."""
    synced: list[int] = []
    CountingMap.flushes = 0
    monkeypatch.setattr(pysyncobj.journal.mmap, "mmap", CountingMap)
    for sync in ("fsync", "fdatasync"):
        monkeypatch.setattr(os, sync, synced.append)
    journal = a_journal(tmp_path / "journal", 10)
    journal.setCurrentTerm(3, "B")
    journal.setRaftCommitIndex(10)
    journal.onOneSecondTimer()
    assert (CountingMap.flushes, synced) == (0, [])


def test_acknowledged_write_survives_losing_unsynced_data(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = HardenedCluster(monkeypatch)
    cluster.elect("A")
    outcome = cluster.propose("A", b"kept")
    cluster.pass_time(1, lambda flight: flight.kind != "ack" or flight.sender == "B")
    assert outcome.state == "committed"
    for name in "AB":
        left = MemoryDisk.after_crash(cluster.members[name].disk.journal, Crash(keep_unsynced=False))
        assert b"kept" in [entry.data for entry in read_log(left, SEALER, RaftIdentity("audit", name)).entries]


def test_stock_pysyncobj_loses_entries_when_killed_during_compaction(tmp_path: Path) -> None:
    """For stackd's behaviour, see `test_crash_during_log_compaction_loses_no_entries`."""
    journal = a_journal(tmp_path / "journal", 10)
    add, added = journal.add, []

    class Killed(BaseException):
        pass

    def add_until_killed(*entry: Any) -> None:
        if len(added) == 2:
            raise Killed
        added.append(entry)
        add(*entry)

    journal.add = add_until_killed
    with pytest.raises(Killed):
        journal.deleteEntriesTo(4)
    assert indexes(FileJournal(str(tmp_path / "journal"))) == [5, 6]


def test_crash_during_log_compaction_loses_no_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = HardenedCluster(monkeypatch, "A")
    cluster.pass_time(1)
    values = [b"a", b"b", b"c"]
    for value in values:
        cluster.propose("A", value)
    cluster.pass_time(1)
    assert cluster.applied("A") == values
    disk = cluster.members["A"].disk
    before = len(disk.journal)
    cluster.compact("A")
    assert len(disk.journal) > before + 5
    for end in range(before, len(disk.journal) + 1):
        for keep_unsynced in (True, False):
            left = MemoryDisk.after_crash(disk.journal[:end], Crash(keep_unsynced=keep_unsynced))
            again = HardenedCluster(monkeypatch, "A")
            again.restart("A", left)
            again.pass_time(1)
            assert again.applied("A") == values


def test_stock_pysyncobj_forgets_its_term_when_the_metadata_file_is_corrupt(tmp_path: Path) -> None:
    """stackd refuses to start instead; see `test_wal.py` and `test_directory.py`."""
    journal = a_journal(tmp_path / "journal", 1)
    journal.setCurrentTerm(7, "B")
    assert FileJournal(str(tmp_path / "journal")).getCurrentTerm() == 7
    (tmp_path / "journal.meta").write_bytes(b"damaged")
    again = FileJournal(str(tmp_path / "journal"))
    assert (again.getCurrentTerm(), again.getVotedForNodeId()) == (0, None)


def test_stock_pysyncobj_keeps_a_commit_index_beyond_the_end_of_a_truncated_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In stackd's WAL, a COMMIT record cannot refer to a missing entry; see `test_wal.py`."""
    journal = a_journal(tmp_path / "journal", 5)
    journal.setRaftCommitIndex(5)
    journal.onOneSecondTimer()
    journal.deleteEntriesFrom(2)  # simulates a power failure that drops unsynced pages
    cluster = StockCluster(monkeypatch, "AB", journalFile=str(tmp_path / "journal"), fullDumpFile=str(tmp_path / "dump"))
    assert cluster.last_index("A") == 2
    assert cluster.commit_index("A") == 5


def test_stock_pysyncobj_loses_compacted_entries_without_a_dump_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """stackd compacts only after the snapshot is durable; see `test_crash_during_log_compaction_loses_no_entries`."""
    paths = {"journalFile": str(tmp_path / "journal")}
    cluster = StockCluster(monkeypatch, "A", **paths)
    cluster.elect("A")
    for value in (b"a", b"b", b"c"):
        cluster.propose("A", value)
    cluster.pass_time()
    cluster.compact("A")
    cluster.pass_time()
    cluster.members["A"]._SyncObj__raftLog._destroy()
    again = StockCluster(monkeypatch, "A", **paths)
    again.elect("A")
    again.pass_time()
    assert cluster.applied("A") == [b"a", b"b", b"c"]
    assert again.applied("A") == []


def test_stock_pysyncobj_votes_twice_in_one_term_after_a_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    """This uses the default journal. For stackd's behaviour, see `test_raft_node_does_not_vote_twice_after_a_restart`."""
    granted = []
    for candidate in ("B", "C"):
        cluster = StockCluster(monkeypatch)
        assert isinstance(cluster.members["A"]._SyncObj__raftLog, MemoryJournal)
        cluster.deliver(cluster.vote_request(candidate, "A", 2))
        granted += [flight.receiver for flight in cluster.in_flight if flight.kind == "granted"]
    assert granted == ["B", "C"]


def test_raft_node_does_not_vote_twice_after_a_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = HardenedCluster(monkeypatch)
    granted = []
    for candidate in ("B", "C"):
        cluster.deliver(cluster.vote_request(candidate, "A", 2))
        granted += [flight.receiver for flight in cluster.in_flight if flight.kind == "granted"]
        cluster.in_flight.clear()
        cluster.restart("A", cluster.members["A"].disk.after_power_cut(Random(1)))
    assert granted == ["B"]


def test_stock_pysyncobj_acknowledges_a_snapshot_that_it_failed_to_load(monkeypatch: pytest.MonkeyPatch) -> None:
    """For stackd's behaviour, see `test_follower_does_not_acknowledge_a_snapshot_that_it_failed_to_write`."""
    cluster = StockCluster(monkeypatch)
    cluster.elect("A")
    cluster.pass_time()
    wire = cluster.members["B"]._SyncObj__transport
    for piece in ((b"garbage", True, False), (b"", False, True)):
        wire.receive("A", {"type": "append_entries", "term": 1, "commit_index": 2, "serialized": piece})
    answers = [flight.message for flight in cluster.in_flight if flight.kind == "ack"]
    assert [answer["success"] for answer in answers] == [True]


def test_follower_does_not_acknowledge_a_snapshot_that_it_failed_to_write(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = a_cluster_whose_leader_has_to_send_a_snapshot(monkeypatch)

    def fail(operation: Operation) -> None:
        raise OSError(errno.EIO, "input/output error")

    cluster.members["C"].disk.fail = fail
    cluster.rejoin("C")
    sent = messages_sent_by(cluster, "C")
    assert not [message for message in sent if isinstance(message, AppendEntriesResponse) and message.success]
    assert cluster.match_index("A", "C") == 0
    assert cluster.applied("C") == []


def test_follower_acknowledges_a_snapshot_once_it_is_durable(monkeypatch: pytest.MonkeyPatch) -> None:
    """This is the control case for the previous test, without the disk error."""
    cluster = a_cluster_whose_leader_has_to_send_a_snapshot(monkeypatch)
    cluster.rejoin("C")
    assert [
        message for message in messages_sent_by(cluster, "C") if isinstance(message, AppendEntriesResponse) and message.success
    ]
    assert cluster.applied("C") == cluster.applied("A")


def a_cluster_whose_leader_has_to_send_a_snapshot(monkeypatch: pytest.MonkeyPatch) -> HardenedCluster:
    """Return a cluster in which leader A has compacted its log, and C is partitioned with an empty log."""
    cluster = HardenedCluster(monkeypatch)
    cluster.isolate("C")
    cluster.elect("A")
    for value in (b"a", b"b", b"c"):
        cluster.propose("A", value)
    cluster.pass_time(2)
    cluster.compact("A")
    return cluster


def messages_sent_by(cluster: HardenedCluster, name: str) -> list[AnyMessage]:
    """Run the cluster for a few ticks and return the messages that `name` sent."""
    sent = []

    def record(flight: InFlightMessage) -> bool:
        if flight.sender == name:
            sent.append(decode_message(flight.message))
        return True

    cluster.pass_time(6, record)
    return sent


def test_stock_pysyncobj_reverts_its_state_on_receiving_an_older_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    """For stackd's behaviour, see `test_follower_ignores_a_snapshot_older_than_its_state`."""
    cluster = StockCluster(monkeypatch)
    cluster.elect("A")
    cluster.propose("A", b"a")
    cluster.pass_time()
    cluster.compact("A")
    old = cluster.members["A"]._SyncObj__serializer._Serializer__inMemorySerializedData
    for value in (b"b", b"c"):
        cluster.propose("A", value)
    cluster.pass_time()
    before = cluster.members["B"].raftLastApplied
    wire = cluster.members["B"]._SyncObj__transport
    for piece in ((old, True, False), (b"", False, True)):
        wire.receive("A", {"type": "append_entries", "term": 1, "commit_index": 2, "serialized": piece})
    assert cluster.members["B"].raftLastApplied < before
    assert cluster.applied("B") == [b"a"]


def test_follower_ignores_a_snapshot_older_than_its_state(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = a_cluster_whose_leader_has_to_send_a_snapshot(monkeypatch)
    cluster.rejoin("C")
    pieces = []

    def record(flight: InFlightMessage) -> bool:
        if flight.kind == "snapshot":
            pieces.append(flight)
        return True

    cluster.pass_time(4, record)
    cluster.propose("A", b"d")
    cluster.pass_time(2)
    applied = cluster.applied("C")
    for piece in pieces:
        cluster.deliver(piece)
    assert pieces
    assert cluster.applied("C") == applied == [b"a", b"b", b"c", b"d"]
    assert cluster.last_index("C") == cluster.last_index("A")


def test_stock_pysyncobj_forks_to_write_a_snapshot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Forking a threaded process is unsafe, and the child inherits its sockets. Nothing in `stackd/raft` forks."""
    forks: list[int] = []

    def fork() -> int:
        forks.append(1)
        return 1  # act as the parent process

    monkeypatch.setattr(os, "fork", fork)
    monkeypatch.setattr(os, "waitpid", lambda pid, options: (pid, 0))
    cluster = StockCluster(monkeypatch, "A", fullDumpFile=str(tmp_path / "dump"))
    cluster.elect("A")
    cluster.propose("A", b"a")
    cluster.pass_time()
    cluster.compact("A")
    assert forks
