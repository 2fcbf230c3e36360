"""Tests of atomic file replacement."""

import errno
import os
import stat
from concurrent.futures import ThreadPoolExecutor

import pytest

from stackd.util.files import write_atomic


def test_write_atomic_replaces_the_file_while_an_open_reader_keeps_the_old_content(tmp_path):
    path = tmp_path / "state"
    path.write_bytes(b"old")
    with path.open("rb") as reader:
        write_atomic(path, b"new")
        assert reader.read() == b"old"
    assert path.read_bytes() == b"new"
    assert list(tmp_path.iterdir()) == [path]


def test_write_atomic_does_not_follow_a_leftover_symlink_and_applies_the_mode(tmp_path):
    (tmp_path / "other").write_bytes(b"untouched")
    (tmp_path / "key.new").symlink_to("other")
    write_atomic(tmp_path / "key", b"secret", mode=0o600)
    assert (tmp_path / "other").read_bytes() == b"untouched"
    assert stat.S_IMODE((tmp_path / "key").lstat().st_mode) == 0o600


@pytest.mark.parametrize(("durable", "expected"), [(True, ["state.new", "data"]), (False, [])])
def test_write_atomic_syncs_the_file_and_then_its_directory_only_if_durable(tmp_path, monkeypatch, durable, expected):
    synced = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append(os.readlink(f"/proc/self/fd/{descriptor}")))
    (tmp_path / "data").mkdir()
    write_atomic(tmp_path / "data/state", b"new", durable=durable)
    assert [os.path.basename(path) for path in synced] == expected


def test_write_atomic_keeps_the_old_content_and_no_temporary_file_when_the_disk_is_full(tmp_path, monkeypatch):
    def fail(descriptor):
        raise OSError(errno.ENOSPC, "No space left on device")

    path = tmp_path / "state"
    path.write_bytes(b"old")
    monkeypatch.setattr(os, "fsync", fail)
    with pytest.raises(OSError, match="No space"):
        write_atomic(path, b"new", durable=True)
    assert [(file.name, file.read_bytes()) for file in tmp_path.iterdir()] == [("state", b"old")]


def test_threads_that_replace_the_same_file_all_succeed_and_leave_one_whole_content(tmp_path):
    contents = [bytes([number]) * 1000 for number in range(100)]
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda content: write_atomic(tmp_path / "file", content), contents))
    assert (tmp_path / "file").read_bytes() in contents
    assert [path.name for path in tmp_path.iterdir()] == ["file"]
