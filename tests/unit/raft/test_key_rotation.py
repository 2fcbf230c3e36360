"""Tests of a WAL with several log keys: new files use the newest key, and older files stay readable."""

from __future__ import annotations

from pathlib import Path

import pytest

from stackd.base.errors import StackdError
from stackd.raft.directory import key_ids, open_directory
from stackd.raft.recovery import read_log
from stackd.raft.snapshot import Snapshots
from stackd.raft.state import Position
from stackd.raft.wal import Log
from stackd.security.keyring import NodeKeys
from tests.support.builders.raft import US, an_entry, entries_of


def test_wal_starts_a_new_segment_for_a_new_key_and_reads_all_segments(tmp_path: Path) -> None:
    keys = NodeKeys.create(tmp_path / "key")
    disk = open_directory(tmp_path / "raft", keys.log, US).disk
    log = Log.resume(disk, keys.log, US, read_log(disk, keys.log, US))
    written = [an_entry(index, b"%d" % index) for index in range(1, 7)]
    for number, entry in enumerate(written):
        if number in (2, 4):
            keys.rotate_log_key()
        log.append([entry])
    log.close()

    again = NodeKeys.open(tmp_path / "key")
    recovered = read_log(disk, again.log, US)
    assert recovered.entries == entries_of(written)
    assert recovered.sealer.key_id == again.log.current.key_id
    assert key_ids(tmp_path / "raft") == set(again.log.key_ids())
    assert len(again.log.key_ids()) == 3


def test_wal_replaces_a_temporary_segment_left_by_a_crash(tmp_path: Path) -> None:
    """Quorum recovery appends to the log without the normal startup that removes temporary files."""
    keys = NodeKeys.create(tmp_path / "key")
    disk = open_directory(tmp_path / "raft", keys.log, US).disk
    log = Log.resume(disk, keys.log, US, read_log(disk, keys.log, US))
    disk.create("log-0000000000000002.tmp").close()
    keys.rotate_log_key()
    log.append([an_entry(1)])
    log.close()
    assert disk.names() == ["identity.json", "log-0000000000000001", "log-0000000000000002"]


def test_old_log_key_is_removed_once_compaction_deletes_its_files(tmp_path: Path) -> None:
    keys = NodeKeys.create(tmp_path / "key")
    path = tmp_path / "raft"
    disk = open_directory(path, keys.log, US).disk
    log = Log.resume(disk, keys.log, US, read_log(disk, keys.log, US))
    log.append([an_entry(1)])
    keys.rotate_log_key()
    log.append([an_entry(2)])
    keys.forget_log_keys(key_ids(path))
    assert len(keys.log.key_ids()) == 2

    Snapshots(disk, keys.log, US).write(Position(1, 1), [b"state"])
    log.drop_through(1)
    log.close()
    keys.forget_log_keys(key_ids(path))
    assert keys.log.key_ids() == [keys.log.current.key_id]
    assert len(read_log(disk, keys.log, US).entries) == 1
    assert Snapshots(disk, keys.log, US).latest() is not None


def test_wal_with_a_missing_key_is_rejected_with_the_key_id(tmp_path: Path) -> None:
    keys = NodeKeys.create(tmp_path / "key")
    disk = open_directory(tmp_path / "raft", keys.log, US).disk
    sealed_with = keys.log.current.key_id
    keys.rotate_log_key()
    keys.forget_log_keys(())
    with pytest.raises(StackdError) as refused:
        read_log(disk, keys.log, US)
    assert refused.value.code == "raft.file.other_key"
    assert sealed_with in refused.value.message
