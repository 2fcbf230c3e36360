"""A copy's files are fully written, and its locks outlast their holder."""

from __future__ import annotations

import errno
import os
import struct
import subprocess
import sys
import threading

import pytest

from stackd.drbd import files as files_module
from stackd.drbd.connection import TIMEOUT_VARIABLE, link_options, timeout_seconds
from stackd.drbd.files import MIB, CopyFiles
from stackd.drbd.programs import holding


@pytest.fixture
def files(tmp_path, monkeypatch):
    monkeypatch.setattr(files_module, "METADATA_BYTES", MIB)
    try:
        os.close(os.open(tmp_path / "trial", os.O_CREAT | os.O_DIRECT))
    except OSError:
        pytest.skip("the temporary directory has no direct I/O")
    return CopyFiles(tmp_path)


def overwrite(path, data):
    with path.open("r+b") as file:
        file.write(data)


def with_consistent_metadata(files, size_bytes):
    files.reserve(size_bytes, threading.Event())
    overwrite(files.metadata, struct.pack(">5Q16xII", size_bytes // 512, 8, 0, 0, 0, 1, 0x8374026B))


def test_files_grow_without_holes_and_keep_their_data(files):
    with_consistent_metadata(files, 5 * MIB)
    overwrite(files.data, b"kept")
    for size in (6 * MIB, MIB):
        files.reserve(size, threading.Event())
    assert files.reserved_bytes() == 6 * MIB <= files.data.stat().st_blocks * 512
    assert files.data.read_bytes()[:4] == b"kept"
    assert files.read_metadata().size_bytes == 5 * MIB


def test_copy_that_has_lost_data_stays_unreadable_when_its_file_is_extended(files):
    with_consistent_metadata(files, 2 * MIB)
    os.truncate(files.data, MIB)
    assert files.read_metadata() is None
    files.reserve(2 * MIB, threading.Event())
    assert files.read_metadata() is None


def test_size_beyond_the_free_space_writes_nothing(files):
    with pytest.raises(OSError, match="MiB free, and the copy needs"):
        files.reserve(1 << 60, threading.Event())
    assert not files.data.exists()


def test_disk_that_fills_meanwhile_gets_its_space_back(files, monkeypatch):
    files.reserve(MIB, threading.Event())
    pwrite = os.pwrite

    def fail_later(descriptor, data, position):
        if position > MIB:
            raise OSError(errno.ENOSPC, "full")
        return pwrite(descriptor, data, position)

    monkeypatch.setattr(os, "pwrite", fail_later)
    with pytest.raises(OSError, match="full"):
        files.reserve(10 * MIB, threading.Event())
    assert files.reserved_bytes() == MIB


def test_lock_is_held_until_the_program_of_a_killed_daemon_has_ended(tmp_path):
    lock, done = tmp_path / "lock", tmp_path / "done"
    daemon = f"""
from pathlib import Path
from stackd.drbd.programs import holding
with holding(Path("{lock}")) as run:
    run("sh", "-c", "kill -KILL $PPID; sleep 0.3; touch {done}")
"""
    assert subprocess.run([sys.executable, "-c", daemon], check=False).returncode == -9
    with holding(lock):
        assert done.exists()


def test_failing_program_is_named_with_its_words(tmp_path):
    with holding(tmp_path / "lock") as run, pytest.raises(OSError, match="sh failed: two lines"):
        run("sh", "-c", "echo two >&2; echo lines >&2; exit 3")


@pytest.mark.parametrize("seconds", range(3, 61))
def test_silent_peer_is_noticed_in_time_with_options_that_drbd_accepts(seconds):
    options = link_options("secret", seconds)
    assert options["ping-int"] + options["ping-timeout"] / 10 == seconds
    assert 1 <= options["socket-check-timeout"] <= options["ping-timeout"] <= 300
    assert options["timeout"] <= 600
    assert options["connect-int"] >= 1


def test_invalid_timeout_is_an_error(monkeypatch):
    monkeypatch.setenv(TIMEOUT_VARIABLE, "2m")
    with pytest.raises(OSError, match="from 3 to 60"):
        timeout_seconds()
