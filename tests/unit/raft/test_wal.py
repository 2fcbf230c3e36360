"""Tests of the write-ahead log: acknowledged records persist, torn writes are truncated, and corruption is rejected."""

from __future__ import annotations

import errno

import pytest

from stackd.base.errors import StackdError
from stackd.raft.entry import StorageFailed
from stackd.raft.frame import HEADER_BYTES, LOG_MAGIC, FileHeader, FileRecord, Kind, RaftIdentity, RecordCodec
from stackd.raft.recovery import read_log
from stackd.raft.state import EntryPosition
from stackd.raft.wal import LogUnusable
from stackd.security.keys import Purpose, RootKey
from tests.support.builders.raft import KEY, SEALER, US, a_disk_with_a_log, an_entry, entries_of, last_segment, open_log, read
from tests.support.raft.memory_disk import Crash, MemoryDisk, Operation, Step


def a_disk_with_batches(*batches: list[FileRecord], segment_bytes: int = 1 << 20) -> MemoryDisk:
    disk = a_disk_with_a_log()
    log = open_log(disk, segment_bytes)
    for batch in batches:
        log.append(batch)
    return disk


def read_error(disk: MemoryDisk, identity: RaftIdentity = US, key: RootKey = KEY) -> StackdError:
    """Return the error from reading the log, after checking that the disk is unchanged."""
    before = list(disk.journal)
    with pytest.raises(StackdError) as refused:
        read_log(disk, key.sealer(Purpose.LOG), identity)
    assert disk.journal == before
    return refused.value


def test_wal_reads_back_appended_entries() -> None:
    disk = a_disk_with_batches([an_entry(1, b"a"), an_entry(2, b"")], [an_entry(3, b"c", term=4)])
    recovered = read(disk)
    assert recovered.entries == entries_of([an_entry(1, b"a"), an_entry(2, b""), an_entry(3, b"c", term=4)])
    assert recovered.state.last == EntryPosition(3, 4)


def test_wal_reads_back_the_vote_and_commit_index() -> None:
    vote = FileRecord(Kind.VOTE, term=7, body=b"member2")
    disk = a_disk_with_batches([an_entry(1)], [vote, FileRecord(Kind.COMMIT, 1)])
    state = read(disk).state
    assert (state.term, state.vote, state.commit) == (7, "member2", 1)


def test_wal_truncated_entries_can_be_replaced() -> None:
    disk = a_disk_with_batches(
        [an_entry(1), an_entry(2, b"void"), an_entry(3, b"void")],
        [FileRecord(Kind.TRUNCATE, 2)],
        [an_entry(2, b"new", term=2)],
    )
    recovered = read(disk)
    assert [entry.data for entry in recovered.entries] == [b"data", b"new"]
    assert recovered.state.term_of(1) == 1
    assert recovered.state.last == EntryPosition(2, 2)


@pytest.mark.parametrize(
    "record",
    [
        an_entry(3),
        an_entry(1),
        an_entry(2, term=0),
        FileRecord(Kind.TRUNCATE, 3),
        FileRecord(Kind.COMMIT, 2),
        FileRecord(Kind.SNAPSHOT, 1, term=9),
        FileRecord(Kind.CHUNK),
    ],
    ids=lambda record: record.kind.name.lower(),
)
def test_wal_does_not_write_an_inconsistent_record(record: FileRecord) -> None:
    disk = a_disk_with_batches([an_entry(1)])
    log = open_log(disk)
    before = len(disk.journal)
    with pytest.raises(ValueError, match=r"\w"):
        log.append([record])
    assert len(disk.journal) == before


def test_wal_refuses_to_truncate_a_committed_entry() -> None:
    log = open_log(a_disk_with_batches([an_entry(1), an_entry(2)], [FileRecord(Kind.COMMIT, 2)]))
    with pytest.raises(ValueError, match=r"cannot truncate.*commit index is 2"):
        log.append([FileRecord(Kind.TRUNCATE, 2)])


def test_wal_starts_a_new_segment_when_the_current_one_is_full() -> None:
    disk = a_disk_with_batches(*([an_entry(index, b"x" * 100)] for index in range(1, 21)), segment_bytes=600)
    assert len(disk.names()) > 3
    assert [entry.index for entry in read(disk).entries] == list(range(1, 21))


def test_wal_deletes_only_the_segments_covered_by_a_snapshot() -> None:
    disk = a_disk_with_batches(*([an_entry(index, b"x" * 100)] for index in range(1, 21)), segment_bytes=600)
    before = len(disk.names())
    open_log(disk).drop_through(12)
    recovered = read(disk)
    assert len(disk.names()) < before
    assert [entry.index for entry in recovered.entries] == list(range(13, 21))
    assert recovered.state.snapshot == EntryPosition(12, 1)


def test_wal_ignores_and_removes_old_segments_that_reappear_after_a_crash() -> None:
    disk = a_disk_with_batches(*([an_entry(index, b"x" * 100)] for index in range(1, 21)), segment_bytes=600)
    old = {name: disk.read(name) for name in disk.names()}
    open_log(disk).drop_through(20)
    disk.create(min(old))
    disk.overwrite(min(old), old[min(old)])
    assert read(disk).obsolete_segments == [min(old)]
    log = open_log(disk)
    log.append([an_entry(21)])
    assert min(old) not in disk.names()


def test_wal_can_read_a_truncate_record_that_refers_to_a_deleted_segment() -> None:
    disk = a_disk_with_a_log()
    log = open_log(disk, segment_bytes=300)
    log.append([an_entry(1), an_entry(2, b"x" * 300)])
    log.append([FileRecord(Kind.TRUNCATE, 2), an_entry(2, term=2)])
    log.drop_through(2)
    assert len(disk.names()) == 1
    assert read(disk).state.last == EntryPosition(2, 2)


def test_wal_remembers_entry_terms_after_their_segment_is_deleted() -> None:
    disk = a_disk_with_a_log()
    log = open_log(disk, segment_bytes=300)
    log.append([an_entry(1, term=1), an_entry(2, term=2), an_entry(3, b"x" * 300, term=3)])
    log.append([an_entry(4, term=3)])
    log = open_log(disk)
    for index in (1, 2, 3):
        log.drop_through(index)
    assert len(disk.names()) == 1
    state = read(disk).state
    assert state.snapshot == EntryPosition(3, 3)
    assert [state.term_of(index) for index in (3, 4)] == [3, 3]


def test_recording_a_snapshot_newer_than_the_last_wal_entry_discards_all_entries() -> None:
    disk = a_disk_with_batches([an_entry(1), an_entry(2)], [FileRecord(Kind.SNAPSHOT, 50, term=3)], [an_entry(51, term=3)])
    recovered = read(disk)
    assert entries_of([an_entry(51, term=3)]) == recovered.entries
    assert recovered.state.term_of(50) == 3


def test_wal_truncates_a_write_torn_at_any_offset() -> None:
    disk = a_disk_with_batches([an_entry(1, b"kept")])
    acknowledged = len(disk.journal)
    open_log(disk).append([an_entry(2, b"torn"), an_entry(3, b"torn")])
    at = next(n for n, one in enumerate(disk.journal) if one.step is Step.WRITE and n >= acknowledged)
    data = disk.journal[at].data
    for torn in range(len(data)):
        for tail in (b"", b"\0" * 300, b"\xff\xf5SRD" * 60):
            if tail.startswith(data[torn:]):
                continue  # the garbage equals the missing bytes, so the write is complete
            crashed = MemoryDisk.after_crash(disk.journal[: at + 1], Crash(torn=torn, tail=tail))
            log = open_log(crashed)
            recovered = [entry.data for entry in read(crashed).entries]
            assert recovered in ([b"kept"], [b"kept", b"torn"])
            log.append([an_entry(log.state.last.index + 1, b"next")])
            assert [entry.data for entry in read(crashed).entries] == [*recovered, b"next"]


def test_wal_truncates_a_torn_write_in_preallocated_space() -> None:
    disk = a_disk_with_batches([an_entry(1, b"kept")], [an_entry(2, b"torn"), an_entry(3, b"torn")])
    at = max(n for n, one in enumerate(disk.journal) if one.step is Step.WRITE)
    last = disk.journal[at]
    complete_at = len(last.data.rstrip(b"\0"))  # an encrypted record may end in zeros, which the space already holds
    for torn in range(complete_at):
        crashed = MemoryDisk.after_crash(disk.journal[: at + 1], Crash(torn=torn))
        assert len(crashed.read(last_segment(disk))) == len(disk.read(last_segment(disk))) > last.offset + len(last.data)
        log = open_log(crashed)
        recovered = [entry.data for entry in read(crashed).entries]
        assert recovered in ([b"kept"], [b"kept", b"torn"])
        log.append([an_entry(log.state.last.index + 1, b"next")])
        assert [entry.data for entry in read(crashed).entries] == [*recovered, b"next"]


def test_wal_detects_corruption_of_a_synced_record_despite_preallocated_space() -> None:
    disk = a_disk_with_batches([an_entry(1)], [an_entry(2)], [an_entry(3)])
    name = last_segment(disk)
    data = disk.read(name)
    assert data.endswith(bytes(1000))
    second = data.rindex(b"\xf5SRD", 0, data.rindex(b"\xf5SRD"))
    disk.overwrite(name, data[:second] + bytes(50) + data[second + 50 :])
    assert read_error(disk).code == "raft.log.damaged"


def test_only_the_last_wal_segment_has_preallocated_space() -> None:
    disk = a_disk_with_batches(*([an_entry(index, b"x" * 100)] for index in range(1, 21)), segment_bytes=2500)
    first, second = sorted(disk.names())
    assert not disk.read(first).endswith(bytes(16))
    assert disk.read(second).endswith(bytes(16))
    assert [entry.index for entry in read(disk).entries] == list(range(1, 21))


def test_wal_stays_readable_after_a_crash_while_switching_segments() -> None:
    disk = a_disk_with_batches(*([an_entry(index, b"x" * 100)] for index in range(1, 21)), segment_bytes=2500)
    renamed = max(n for n, one in enumerate(disk.journal) if one.step is Step.RENAME)
    for crashed_at in range(renamed - 5, renamed + 2):
        crashed = MemoryDisk.after_crash(disk.journal[:crashed_at], Crash(keep_unsynced=False))
        assert read(crashed).entries


def test_wal_preallocates_once_for_many_small_writes() -> None:
    disk = a_disk_with_batches(*([an_entry(index)] for index in range(1, 101)))
    made = [one for one in disk.journal if one.step is Step.WRITE and not any(one.data)]
    assert len(made) == 1


def test_wal_on_a_full_disk_accepts_writes_until_preallocated_space_runs_out() -> None:
    disk = a_disk_with_a_log()
    log = open_log(disk, segment_bytes=16_000)
    log.append([an_entry(1)])
    disk.capacity_bytes = disk.used_bytes()
    fitting = 8_000 // (300 + 37 + 28)  # half a segment, in records of 300 bytes
    for index in range(2, fitting + 2):
        log.append([an_entry(index, b"x" * 300)])
    with pytest.raises(StorageFailed):
        log.append([an_entry(fitting + 2, b"x" * 300)])
    crashed = MemoryDisk.after_crash(disk.journal, Crash(keep_unsynced=False))
    assert [entry.index for entry in read(crashed).entries] == list(range(1, fitting + 2))


def test_wal_keeps_appending_when_preallocation_fails() -> None:
    disk = a_disk_with_a_log()
    log = open_log(disk)

    def fail(operation: Operation) -> None:
        if operation.step is Step.WRITE and not any(operation.data):
            raise OSError(errno.ENOSPC, "no space left on device")

    disk.fail = fail
    for index in range(1, 5):
        log.append([an_entry(index)])
    assert [entry.index for entry in read(disk).entries] == [1, 2, 3, 4]
    assert not disk.read(last_segment(disk)).endswith(bytes(16))


def test_wal_discards_a_last_write_whose_first_record_did_not_reach_the_disk() -> None:
    disk = a_disk_with_batches([an_entry(1, b"kept")], [an_entry(2, b"first"), an_entry(3, b"second")])
    name = last_segment(disk)
    data = bytearray(disk.read(name))
    at = bytes(data).rindex(b"\xf5SRD", 0, bytes(data).rindex(b"\xf5SRD"))
    data[at : at + 20] = bytes(20)
    disk.overwrite(name, bytes(data))
    assert [entry.data for entry in read(disk).entries] == [b"kept"]


def test_wal_reports_corruption_of_a_synced_record_with_file_and_offset() -> None:
    disk = a_disk_with_batches([an_entry(1)], [an_entry(2)], [an_entry(3)])
    name = last_segment(disk)
    data = disk.read(name)
    last = data.rindex(b"\xf5SRD")
    for at in range(HEADER_BYTES, last):
        disk.overwrite(name, data[:at] + bytes([data[at] ^ 0x10]) + data[at + 1 :])
        error = read_error(disk)
        assert error.code == "raft.log.damaged"
        assert f"memory/{name} is damaged at byte " in error.message
    for at in range(HEADER_BYTES):
        disk.overwrite(name, data[:at] + bytes([data[at] ^ 0x10]) + data[at + 1 :])
        assert read_error(disk).code.startswith("raft.file.")


def test_wal_rejects_a_truncated_segment_that_is_not_the_last() -> None:
    disk = a_disk_with_batches(*([an_entry(index, b"x" * 100)] for index in range(1, 9)), segment_bytes=600)
    name = min(disk.names())
    disk.overwrite(name, disk.read(name)[:-1])
    assert read_error(disk).code == "raft.log.damaged"


def test_wal_with_a_missing_segment_is_rejected() -> None:
    disk = a_disk_with_batches(*([an_entry(index, b"x" * 100)] for index in range(1, 21)), segment_bytes=600)
    for name in disk.names()[:-1]:
        broken = MemoryDisk.after_crash(disk.journal, Crash())
        broken.remove(name)
        assert read_error(broken).code == "raft.log.missing_segment"


def test_read_log_rejects_a_directory_without_segments() -> None:
    assert read_error(MemoryDisk()).code == "raft.log.missing"


def test_wal_record_moved_to_another_offset_fails_to_decode() -> None:
    disk = a_disk_with_batches([an_entry(1)], [an_entry(2)])
    name = last_segment(disk)
    data = disk.read(name)
    first, second = data.index(b"\xf5SRD", HEADER_BYTES + 1), data.rindex(b"\xf5SRD")
    codec = RecordCodec(FileHeader(LOG_MAGIC, 1, 0, US, SEALER.key_id), SEALER)
    assert codec.decode(data, second) is not None
    moved = data[:first] + data[second:]
    assert codec.decode(moved, first) is None


@pytest.mark.parametrize(
    ("start", "change", "code"),
    [
        (0, b"notmagic", "raft.file.foreign"),
        (0, b"stackdSN", "raft.file.foreign"),
        (8, b"\x02\x00", "raft.file.newer_version"),
        (30, b"\xff", "raft.file.damaged_header"),
    ],
)
def test_wal_rejects_each_invalid_header_with_a_specific_error_code(start: int, change: bytes, code: str) -> None:
    disk = a_disk_with_batches([an_entry(1)])
    name = last_segment(disk)
    data = disk.read(name)
    disk.overwrite(name, data[:start] + change + data[start + len(change) :])
    assert read_error(disk).code == code


def test_wal_rejects_a_file_whose_header_requires_a_newer_stackd(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("stackd.raft.frame.FILE_LEVEL", 2)
    disk = a_disk_with_a_log()
    monkeypatch.undo()
    assert read_error(disk).code == "raft.file.newer_feature_level"


def test_wal_of_another_cluster_member_or_key_is_rejected_with_a_specific_code() -> None:
    disk = a_disk_with_batches([an_entry(1)])
    assert read_error(disk, RaftIdentity("cluster2", "member1")).code == "raft.file.other_cluster"
    assert read_error(disk, RaftIdentity("cluster1", "member2")).code == "raft.file.other_member"
    assert read_error(disk, key=RootKey(b"o" * 32)).code == "raft.file.other_key"


def test_wal_is_unchanged_by_a_write_on_a_full_disk_and_recovers_when_space_is_freed() -> None:
    disk = a_disk_with_batches([an_entry(1, b"kept")])
    log = open_log(disk)
    used = len(disk.read(last_segment(disk)))
    for room in range(0, 200, 7):
        disk.capacity_bytes = used + room
        with pytest.raises(StorageFailed) as failed:
            log.append([an_entry(2, b"a"), an_entry(3, b"x" * 100)])
        assert failed.value.hint
        assert len(disk.read(last_segment(disk))) == used
        crashed = MemoryDisk.after_crash(disk.journal, Crash(keep_unsynced=False))
        assert [entry.data for entry in read(crashed).entries] == [b"kept"]
    disk.capacity_bytes = None
    log.append([an_entry(2, b"new")])
    assert [entry.data for entry in read(disk).entries] == [b"kept", b"new"]


def test_wal_is_unchanged_when_the_disk_fills_while_starting_a_segment() -> None:
    disk = a_disk_with_a_log()
    log = open_log(disk, segment_bytes=300)
    log.append([an_entry(1, b"x" * 300)])
    disk.capacity_bytes = len(disk.read(last_segment(disk))) + 50
    with pytest.raises(StorageFailed):
        log.append([an_entry(2)])
    assert len(disk.names()) == 1
    disk.capacity_bytes = None
    log.append([an_entry(2)])
    assert len(read(disk).entries) == 2


@pytest.mark.parametrize("step", [Step.SYNC, Step.SYNC_NAMES])
def test_wal_rejects_all_writes_after_a_failed_sync(step: Step) -> None:
    disk = a_disk_with_batches([an_entry(1, b"x" * 300)])
    log = open_log(disk, segment_bytes=1 << 20 if step is Step.SYNC else 300)

    def fail(operation: Operation) -> None:
        if operation.step is step:
            raise OSError(errno.EIO, "input/output error")

    disk.fail = fail
    with pytest.raises(LogUnusable):
        log.append([an_entry(2)])
    disk.fail = lambda operation: None
    with pytest.raises(LogUnusable):
        log.append([an_entry(2)])


def test_wal_becomes_unusable_when_a_failed_write_cannot_be_truncated() -> None:
    disk = a_disk_with_batches([an_entry(1)])
    log = open_log(disk)

    def fail(operation: Operation) -> None:
        if operation.step in (Step.WRITE, Step.TRUNCATE):
            raise OSError(errno.EIO, "input/output error")

    disk.fail = fail
    with pytest.raises(LogUnusable):
        log.append([an_entry(2)])
    disk.fail = lambda operation: None
    with pytest.raises(LogUnusable):
        log.append([an_entry(2)])


def test_wal_truncates_and_syncs_after_a_failed_write() -> None:
    disk = a_disk_with_batches([an_entry(1)])
    log = open_log(disk)
    disk.capacity_bytes = len(disk.read(last_segment(disk))) + 150
    with pytest.raises(StorageFailed):
        log.append([an_entry(2, b"whole"), an_entry(3, b"x" * 100)])
    assert [operation.step for operation in disk.journal[-3:]] == [Step.WRITE, Step.TRUNCATE, Step.SYNC]


def test_reopening_the_wal_syncs_previously_unsynced_records() -> None:
    disk = a_disk_with_batches([an_entry(1)])
    log = open_log(disk)

    def fail(operation: Operation) -> None:
        if operation.step is Step.SYNC:
            raise OSError(errno.EIO, "input/output error")

    disk.fail = fail
    with pytest.raises(LogUnusable):
        log.append([an_entry(2, b"written, not synced")])
    disk.fail = lambda operation: None
    restarted = open_log(disk)
    assert restarted.state.last.index == 2
    assert read(MemoryDisk.after_crash(disk.journal, Crash(keep_unsynced=False))).state.last.index == 2


def test_wal_continues_after_short_writes() -> None:
    disk = a_disk_with_a_log()
    log = open_log(disk)
    whole = disk.write
    disk.write = lambda inode, offset, data: whole(inode, offset, data[:7])  # type: ignore[method-assign]
    log.append([an_entry(1, b"x" * 100)])
    assert [entry.data for entry in read(disk).entries] == [b"x" * 100]


def test_wal_encrypts_entry_data_on_disk() -> None:
    disk = a_disk_with_batches([an_entry(1, b"a very secret password")])
    assert b"secret" not in disk.read(last_segment(disk))
