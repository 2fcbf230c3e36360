"""Tests of the node's identity file."""

from __future__ import annotations

import random
from pathlib import Path

import msgspec
import pytest

from stackd.base.errors import StackdError
from stackd.daemon.state.data_dir import DataDir
from stackd.daemon.state.identity import Identity, load_identity, new_identity, save_identity


def a_saved_identity(data_dir: Path) -> Identity:
    made = new_identity(random.Random(1), "process")
    save_identity(data_dir, made)
    return made


def test_new_data_directory_has_no_identity(tmp_path: Path) -> None:
    assert load_identity(tmp_path) is None


def test_identity_round_trips_through_its_file(tmp_path: Path) -> None:
    made = a_saved_identity(tmp_path)
    assert load_identity(tmp_path) == made
    assert (len(made.node_id), len(made.cluster_id)) == (25, 25)
    assert made.node_id != made.cluster_id


def test_save_identity_replaces_the_file_and_leaves_no_temporary_file(tmp_path: Path) -> None:
    made = a_saved_identity(tmp_path)
    changed = msgspec.structs.replace(made, executor="docker", docker_host="unix:///run/docker.sock")
    save_identity(tmp_path, changed)
    assert load_identity(tmp_path) == changed
    assert [path.name for path in tmp_path.iterdir()] == ["node.json"]


def test_leftover_temporary_file_does_not_affect_the_identity(tmp_path: Path) -> None:
    made = a_saved_identity(tmp_path)
    (tmp_path / "node.json.new").write_bytes(b'{"node_id": "ha')
    assert load_identity(tmp_path) == made
    save_identity(tmp_path, made)
    assert load_identity(tmp_path) == made


@pytest.mark.parametrize(
    "content", [b"", b"{", b"[]", b'{"node_id": "a"}', b'{"node_id": 1, "cluster_id": "", "executor": ""}', b"\xff"]
)
def test_corrupt_identity_file_raises_and_is_left_unchanged(tmp_path: Path, content: bytes) -> None:
    path = tmp_path / "node.json"
    path.write_bytes(content)
    with pytest.raises(StackdError) as error:
        load_identity(tmp_path)
    assert error.value.code == "daemon.identity.damaged"
    assert str(path) in error.value.message
    assert path.read_bytes() == content


def test_data_directory_with_a_raft_log_but_no_node_id_file_is_refused(tmp_path: Path) -> None:
    (tmp_path / "raft").mkdir()
    (tmp_path / "raft/identity.json").touch()
    with pytest.raises(StackdError) as refused:
        DataDir(tmp_path)
    assert refused.value.code == "daemon.identity.missing"
    assert [path.name for path in tmp_path.iterdir()] == ["raft"]
