"""Tests that a real Raft process loses no acknowledged entry when it receives SIGKILL while writing."""

from __future__ import annotations

import random
import subprocess
import sys
from pathlib import Path

import pytest

from stackd.base.errors import StackdError
from stackd.raft.directory import DirectoryLock

APPENDER = Path(__file__).with_name("appender.py")
ROUNDS = 8


def run_and_kill(data_dir: Path, acknowledgements: int) -> tuple[list[int], list[int]]:
    """Kill an appender after the given number of acknowledgements, and return its recovered and acknowledged numbers."""
    process = subprocess.Popen([sys.executable, str(APPENDER), str(data_dir)], stdout=subprocess.PIPE, text=True)
    try:
        assert process.stdout is not None
        word, *found = process.stdout.readline().split()
        assert word == "found"
        lines = [process.stdout.readline() for _ in range(acknowledgements)]
    finally:
        process.kill()
        rest = process.communicate()[0]
    lines += rest.splitlines(keepends=True)
    return [int(number) for number in found], [int(line) for line in lines if line.endswith("\n")]


def test_raft_member_keeps_acknowledged_entries_after_sigkill(tmp_path: Path) -> None:
    rng = random.Random(7)
    acknowledged: set[int] = set()
    for _ in range(ROUNDS):
        found, more = run_and_kill(tmp_path / "data", rng.randrange(1, 400))
        assert acknowledged <= set(found)
        assert len(found) == len(set(found))
        acknowledged = set(found) | set(more)
    assert len(acknowledged) > 200


def test_directory_lock_reports_the_holder_pid_and_is_released_when_it_dies(tmp_path: Path) -> None:
    data_dir = tmp_path / "data"
    process = subprocess.Popen([sys.executable, str(APPENDER), str(data_dir)], stdout=subprocess.PIPE, text=True)
    try:
        assert process.stdout is not None
        process.stdout.readline()
        with pytest.raises(StackdError) as refused:
            DirectoryLock.acquire(data_dir)
        assert refused.value.code == "raft.directory.in_use"
        assert f"process {process.pid}" in refused.value.message
    finally:
        process.kill()
        process.communicate()
    DirectoryLock.acquire(data_dir).release()
