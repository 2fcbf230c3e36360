"""Tests of a WAL with several log keys: new files use the newest key, and older files stay readable."""

from __future__ import annotations

from pathlib import Path

import pytest

from stackd.base.errors import StackdError
from stackd.raft.directory import open_directory
from stackd.raft.disk import Disk
from stackd.raft.recovery import read_log
from stackd.raft.snapshot import SnapshotStore
from stackd.raft.state import EntryPosition
from stackd.raft.wal import WriteAheadLog
from stackd.security.keyring import LogKeys
from tests.support.builders.raft import US, an_entry, entries_of

KEYS = [b"1" * 32, b"2" * 32, b"3" * 32]


def open_log(disk: Disk, keys: LogKeys) -> WriteAheadLog:
    return WriteAheadLog.resume(disk, keys, US, read_log(disk, keys, US))


def test_wal_starts_a_new_segment_for_a_new_key_and_reads_all_segments(tmp_path: Path) -> None:
    disk = open_directory(tmp_path / "raft", LogKeys(KEYS[:1]), US).disk
    written = [an_entry(index, b"%d" % index) for index in (1, 2, 3)]
    for count, entry in enumerate(written, 1):
        log = open_log(disk, LogKeys(KEYS[:count]))
        log.append([entry])
        log.close()

    recovered = read_log(disk, LogKeys(KEYS), US)
    assert recovered.entries == entries_of(written)
    assert recovered.sealer.key_id == LogKeys(KEYS).current.key_id
    assert len(recovered.segments) == 3


def test_wal_replaces_a_temporary_segment_left_by_a_crash(tmp_path: Path) -> None:
    """Quorum recovery appends to the log without the normal startup that removes temporary files."""
    disk = open_directory(tmp_path / "raft", LogKeys(KEYS[:1]), US).disk
    log = open_log(disk, LogKeys(KEYS[:2]))
    disk.create("log-0000000000000002.tmp").close()
    log.append([an_entry(1)])
    log.close()
    assert disk.names() == ["identity.json", "log-0000000000000001", "log-0000000000000002"]


def test_old_raft_encryption_key_is_not_needed_once_compaction_deletes_the_files_it_encrypted(tmp_path: Path) -> None:
    old, both, new = LogKeys(KEYS[:1]), LogKeys(KEYS[:2]), LogKeys(KEYS[1:2])
    disk = open_directory(tmp_path / "raft", old, US).disk
    log = open_log(disk, old)
    log.append([an_entry(1)])
    log.close()
    log = open_log(disk, both)
    log.append([an_entry(2)])
    SnapshotStore(disk, both, US).write(EntryPosition(1, 1), [b"state"])
    log.drop_through(1)
    log.close()

    assert len(read_log(disk, new, US).entries) == 1
    assert SnapshotStore(disk, new, US).latest() is not None


def test_wal_with_a_missing_key_is_rejected_with_the_key_id(tmp_path: Path) -> None:
    old = LogKeys(KEYS[:1])
    disk = open_directory(tmp_path / "raft", old, US).disk
    with pytest.raises(StackdError) as refused:
        read_log(disk, LogKeys(KEYS[1:]), US)
    assert refused.value.code == "raft.file.other_key"
    assert old.current.key_id in refused.value.message
