"""Tests of how the data directory determines a node's role, and of atomic role changes."""

from __future__ import annotations

import asyncio
import random
from pathlib import Path

import msgspec
import pytest

from stackd.base.errors import StackdError
from stackd.base.records import encode
from stackd.base.time import SECOND, Instant
from stackd.daemon.main import Node
from stackd.daemon.options import UpOptions
from stackd.daemon.state.data_dir import DataDir, NodeMode
from stackd.daemon.state.identity import Identity, new_identity
from stackd.engine.state.values import Role
from stackd.raft.membership import Membership, decode_membership
from stackd.security.authority import CertificateAuthority
from stackd.security.identity import NodeIdentity, NodeKey
from stackd.security.keys import RootKey

NOW = Instant(1_800_000_000 * SECOND)
MEMBERS = encode(Membership.sole("first", "10.0.0.1:2378"))


def an_identity() -> Identity:
    return new_identity(random.Random(1), "process")


def enter(data_dir: DataDir, role: Role) -> None:
    authority, key, identity = CertificateAuthority.create(NOW), NodeKey.create(), an_identity()
    named = NodeIdentity(identity.node_id, role, identity.cluster_id)
    data_dir.save_membership(identity, authority.issue(key.request(), named, NOW), key, authority.root.pem, NOW)


def mode_of(path: Path) -> NodeMode:
    """Return the node's mode as the next start would see it."""
    return DataDir(path).mode


def test_node_with_an_empty_data_directory_is_in_no_cluster_and_has_no_node_id(tmp_path: Path) -> None:
    data_dir = DataDir(tmp_path)
    assert (data_dir.mode, data_dir.saved_identity) == (NodeMode.IDLE, None)
    assert list(tmp_path.iterdir()) == []


def test_node_with_a_saved_id_is_in_no_cluster_until_a_raft_log_makes_it_a_single_node_cluster(tmp_path: Path) -> None:
    data_dir = DataDir(tmp_path)
    data_dir.save(an_identity())
    assert mode_of(tmp_path) is NodeMode.IDLE
    data_dir.open_log(data_dir.open_keys())
    assert data_dir.mode is mode_of(tmp_path) is NodeMode.ALONE


def test_node_with_a_certificate_is_a_worker_without_a_raft_log_and_a_manager_with_one(tmp_path: Path) -> None:
    data_dir = DataDir(tmp_path)
    enter(data_dir, Role.MANAGER)
    assert data_dir.mode is mode_of(tmp_path) is NodeMode.WORKER
    key = RootKey.generate()
    data_dir.become_manager(key.material, "", MEMBERS)
    assert data_dir.mode is mode_of(tmp_path) is NodeMode.MANAGER
    again = DataDir(tmp_path)
    assert again.open_keys().cluster.material == key.material
    assert decode_membership(again.identity.membership).voter_ids == {"first"}


@pytest.mark.parametrize("source", [{"source_dir": Path("stacks")}, {"git": "./ops"}], ids=["directory", "git"])
def test_worker_refuses_to_start_with_a_source(tmp_path: Path, source) -> None:
    async def start() -> None:
        async with Node(UpOptions(data_dir=tmp_path, **source)).running():
            pass

    enter(DataDir(tmp_path), Role.WORKER)
    with pytest.raises(StackdError) as caught:
        asyncio.run(start())
    assert caught.value.code == "daemon.source.worker"


def test_new_manager_of_an_autolocked_cluster_is_locked_from_the_start(tmp_path: Path) -> None:
    data_dir = DataDir(tmp_path)
    enter(data_dir, Role.MANAGER)
    other = DataDir(tmp_path / "other")
    (tmp_path / "other").mkdir()
    other.save(an_identity())
    unlock_key = other.open_keys().lock()
    data_dir.become_manager(RootKey.generate().material, unlock_key, MEMBERS)
    with pytest.raises(StackdError) as caught:
        data_dir.open_keys()
    assert caught.value.code == "security.key.locked"
    assert data_dir.open_keys(unlock_key).autolock


def test_demoted_manager_keeps_only_its_identity_and_certificate(tmp_path: Path) -> None:
    data_dir = DataDir(tmp_path)
    enter(data_dir, Role.MANAGER)
    data_dir.become_manager(RootKey.generate().material, "", MEMBERS)
    data_dir.remove_manager_state()
    assert data_dir.mode is mode_of(tmp_path) is NodeMode.WORKER
    assert sorted(path.name for path in tmp_path.iterdir()) == ["node.json", "tls"]
    data_dir.become_manager(RootKey.generate().material, "", MEMBERS)
    assert data_dir.mode is NodeMode.MANAGER


def test_reset_empties_the_data_directory(tmp_path: Path) -> None:
    data_dir = DataDir(tmp_path)
    enter(data_dir, Role.MANAGER)
    data_dir.become_manager(RootKey.generate().material, "", MEMBERS)
    data_dir.reset()
    assert data_dir.mode is NodeMode.IDLE
    assert list(tmp_path.iterdir()) == []


def test_private_key_for_a_cluster_join_request_is_reused_until_the_join_succeeds(tmp_path: Path) -> None:
    key = DataDir(tmp_path).joining_key()
    data_dir = DataDir(tmp_path)
    assert data_dir.joining_key().pem() == key.pem()
    assert (tmp_path / "joining.pem").stat().st_mode & 0o777 == 0o600
    enter(data_dir, Role.WORKER)
    assert not (tmp_path / "joining.pem").exists()


def test_manager_addresses_are_saved_and_an_empty_list_is_ignored(tmp_path: Path) -> None:
    data_dir = DataDir(tmp_path)
    data_dir.save(msgspec.structs.replace(an_identity(), managers=("a:2377",)))
    data_dir.save_managers(())
    assert DataDir(tmp_path).identity.managers == ("a:2377",)
    data_dir.save_managers(("b:2377", "a:2377"))
    assert DataDir(tmp_path).identity.managers == ("b:2377", "a:2377")


def test_autolock_is_known_before_the_manager_is_unlocked(tmp_path):
    assert not DataDir(tmp_path).has_autolock()
    keys = DataDir(tmp_path).open_keys()
    assert not DataDir(tmp_path).has_autolock()
    keys.lock()
    assert DataDir(tmp_path).has_autolock()
    keys.set_unlock_key("")
    assert not DataDir(tmp_path).has_autolock()
