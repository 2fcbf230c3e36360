"""Tests of the Raft directory: locking, atomic creation, and rejection of invalid directories."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from stackd.base.errors import StackdError
from stackd.raft.directory import DirectoryLock, is_created, open_directory
from stackd.raft.frame import RaftIdentity
from stackd.raft.recovery import read_log
from tests.support.builders.raft import SEALER, US


def code_of_opening(path: Path) -> str:
    """Return the error code from opening the directory, after checking that the attempt changed nothing."""
    before = {file.name: file.read_bytes() for file in path.iterdir()} if path.is_dir() else {}
    with pytest.raises(StackdError) as refused:
        open_directory(path, SEALER, US)
    assert before == ({file.name: file.read_bytes() for file in path.iterdir()} if path.is_dir() else {})
    return refused.value.code


def test_new_raft_directory_has_an_empty_log_and_keeps_its_cluster_and_node_id(tmp_path: Path) -> None:
    path = tmp_path / "raft"
    assert not is_created(path)
    assert open_directory(path, SEALER, US).identity == US
    assert is_created(path)
    again = open_directory(path, SEALER, RaftIdentity("another", "identity"))
    assert again.identity == US
    assert read_log(again.disk, SEALER, US).entries == []
    assert os.listdir(tmp_path) == ["raft"]


def test_interrupted_raft_directory_creation_is_restarted(tmp_path: Path) -> None:
    unfinished = tmp_path / "raft.new"
    unfinished.mkdir()
    (unfinished / "identity.json").write_bytes(b"{")
    assert open_directory(tmp_path / "raft", SEALER, US).identity == US
    assert os.listdir(tmp_path) == ["raft"]


def test_raft_directory_without_the_file_naming_its_cluster_and_node_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "raft"
    open_directory(path, SEALER, US)
    (path / "identity.json").unlink()
    assert code_of_opening(path) == "raft.directory.incomplete"


def test_raft_directory_with_a_corrupt_identity_file_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "raft"
    open_directory(path, SEALER, US)
    (path / "identity.json").write_bytes(b'{"format": 1, "cluster"')
    assert code_of_opening(path) == "raft.directory.damaged_identity"


def test_raft_directory_from_a_newer_version_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "raft"
    open_directory(path, SEALER, US)
    (path / "identity.json").write_bytes(b'{"format": 2, "cluster": "c", "member": "m"}')
    assert code_of_opening(path) == "raft.directory.newer_version"


def test_regular_file_in_place_of_the_raft_directory_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "raft").write_text("a file")
    assert code_of_opening(tmp_path / "raft") == "raft.directory.unusable"


def test_raft_log_copied_from_another_cluster_is_rejected(tmp_path: Path) -> None:
    ours = open_directory(tmp_path / "ours", SEALER, US)
    open_directory(tmp_path / "theirs", SEALER, RaftIdentity("cluster2", "member1"))
    shutil.copy(tmp_path / "theirs" / "log-0000000000000001", tmp_path / "ours" / "log-0000000000000001")
    with pytest.raises(StackdError) as refused:
        read_log(ours.disk, SEALER, ours.identity)
    assert refused.value.code == "raft.file.other_cluster"


def test_locking_a_locked_data_directory_fails_with_the_holder_pid(tmp_path: Path) -> None:
    lock = DirectoryLock.acquire(tmp_path / "data")
    with pytest.raises(StackdError) as refused:
        DirectoryLock.acquire(tmp_path / "data")
    assert refused.value.code == "raft.directory.in_use"
    assert f"process {os.getpid()}" in refused.value.message
    lock.release()
    DirectoryLock.acquire(tmp_path / "data").release()


def test_locking_fails_when_the_data_directory_cannot_be_created(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(StackdError) as refused:
        DirectoryLock.acquire(tmp_path / "file" / "data")
    assert refused.value.code == "raft.directory.unusable"
