"""Tests that `MemoryDisk` loses exactly the data that a real disk can lose in a crash."""

from __future__ import annotations

from random import Random

import pytest

from tests.support.raft.memory_disk import MemoryDisk

MANY = 200


def found_after_power_cuts(disk: MemoryDisk) -> set[tuple[str, bytes] | None]:
    """Return every (name, content) of the only file over many simulated power failures, with None if the file is missing."""
    found = set()
    for seed in range(MANY):
        after = disk.after_power_cut(Random(seed))
        names = after.names()
        found.add((names[0], after.read(names[0])) if names else None)
    return found


def a_disk_with(synced: bytes) -> MemoryDisk:
    disk = MemoryDisk()
    file = disk.create("file")
    file.write(synced)
    file.sync()
    disk.sync_names()
    return disk


def test_memory_disk_keeps_synced_data_after_a_power_cut() -> None:
    assert found_after_power_cuts(a_disk_with(b"synced")) == {("file", b"synced")}


def test_memory_disk_power_cut_may_keep_a_prefix_of_unsynced_data_or_leave_holes() -> None:
    disk = a_disk_with(b"s")
    disk.open_for_append("file").write(b"ab")
    contents = {found[1] for found in found_after_power_cuts(disk) if found}
    assert contents == {b"s", b"sa", b"sab", b"s\0b", b"sa\0", b"s\0\0"}


def test_memory_disk_keeps_unsynced_data_after_a_process_kill() -> None:
    disk = a_disk_with(b"s")
    disk.open_for_append("file").write(b"ab")
    assert disk.after_kill().read("file") == b"sab"


def test_memory_disk_power_cut_may_undo_an_unsynced_truncation() -> None:
    disk = a_disk_with(b"abcd")
    disk.open_for_append("file").truncate(2)
    assert found_after_power_cuts(disk) == {("file", b"abcd"), ("file", b"ab")}


def test_memory_disk_power_cut_may_lose_a_synced_file_in_an_unsynced_directory() -> None:
    disk = MemoryDisk()
    file = disk.create("file")
    file.write(b"x")
    file.sync()
    assert found_after_power_cuts(disk) == {("file", b"x"), None}


def test_memory_disk_persists_directory_changes_in_order() -> None:
    disk = a_disk_with(b"old")
    new = disk.create("new")
    new.write(b"new")
    new.sync()
    disk.rename("new", "renamed")
    disk.remove("file")
    left = {tuple(disk.after_power_cut(Random(seed)).names()) for seed in range(MANY)}
    assert left == {("file",), ("file", "new"), ("file", "renamed"), ("renamed",)}


def test_memory_disk_data_that_survived_one_crash_survives_the_next() -> None:
    disk = a_disk_with(b"s")
    disk.open_for_append("file").write(b"ab")
    after = disk.after_kill()
    assert found_after_power_cuts(after) == {("file", b"sab")}


def test_simulated_disk_copied_at_a_crash_is_independent_of_the_original_disk() -> None:
    disk = a_disk_with(b"s")
    disk.open_for_append("file").write(b"ab")
    disk.after_kill().open_for_append("file").write(b"more")
    assert disk.read("file") == b"sab"


def test_memory_disk_preallocated_space_reads_as_zeros_until_overwritten() -> None:
    disk = a_disk_with(b"s")
    file = disk.open_for_append("file")
    file.preallocate(4)
    file.sync()
    file.write(b"ab")
    assert disk.read("file") == b"sab\0\0"
    contents = {found[1] for found in found_after_power_cuts(disk) if found}
    assert contents == {b"s\0\0\0\0", b"sa\0\0\0", b"s\0b\0\0", b"sab\0\0"}


def test_full_memory_disk_accepts_writes_only_into_preallocated_space() -> None:
    disk = a_disk_with(b"s")
    file = disk.open_for_append("file")
    file.preallocate(4)
    disk.capacity_bytes = disk.used_bytes()
    assert file.write(b"abcdef") == 4
    with pytest.raises(OSError, match="no space"):
        file.write(b"ef")
