"""Tests of a node's key file: atomic writes, permissions, corruption, key rotation and autolock."""

from __future__ import annotations

import base64
import hashlib
import os
import stat
from collections.abc import Callable
from pathlib import Path

import pytest

from stackd.base.errors import StackdError
from stackd.security import keyfile
from stackd.security.keyring import NodeKeys, _wrap_keys
from stackd.security.keys import AesGcmSealer, Purpose, RootKey

ROOT = RootKey(b"r" * 32)


def version_1_key_file(root: bytes = ROOT.material) -> bytes:
    """Return the bytes of a version 1 key file."""
    checksum = hashlib.sha256(b"stackd/v1/key file" + root).hexdigest()[:8]
    return b"stackd-key:1:" + base64.b64encode(root) + f":{checksum}\n".encode()


def put(path: Path, content: bytes) -> None:
    path.write_bytes(content)
    path.chmod(0o600)


def open_error(path: Path, unlock_key: str = "") -> StackdError:
    """Return the error from opening the key file, after checking that the file is unchanged."""
    before = path.read_bytes() if path.exists() else None
    with pytest.raises(StackdError) as refused:
        NodeKeys.open(path, unlock_key)
    assert before == (path.read_bytes() if path.exists() else None)
    return refused.value


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "key"


def test_new_key_file_reopens_with_the_same_keys_and_has_mode_0600(path: Path) -> None:
    created = NodeKeys.create(path)
    found = NodeKeys.open(path)
    assert found.cluster.key_id == created.cluster.key_id
    assert found.log.current.key_id == created.log.current.key_id
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert os.listdir(path.parent) == ["key"]


def test_joining_node_gets_the_shared_key_for_secrets_and_its_own_key_for_the_raft_log(tmp_path: Path) -> None:
    first = NodeKeys.create(tmp_path / "first")
    joined = NodeKeys.create(tmp_path / "joined", first.cluster)
    assert joined.cluster.key_id == first.cluster.key_id
    assert joined.log.find(first.log.current.key_id) is None


def test_creating_a_key_file_does_not_overwrite_an_existing_one(path: Path) -> None:
    first = NodeKeys.create(path)
    with pytest.raises(StackdError) as refused:
        NodeKeys.create(path)
    assert refused.value.code == "security.key.exists"
    assert NodeKeys.open(path).cluster.key_id == first.cluster.key_id
    assert os.listdir(path.parent) == ["key"]


def test_creating_a_key_file_in_a_missing_directory_fails(tmp_path: Path) -> None:
    with pytest.raises(StackdError) as refused:
        NodeKeys.create(tmp_path / "missing" / "key")
    assert refused.value.code == "security.key.not_written"


def test_missing_key_file_has_a_specific_error_code(path: Path) -> None:
    assert open_error(path).code == "security.key.missing"


def test_key_file_readable_by_other_users_is_rejected(path: Path) -> None:
    NodeKeys.create(path)
    path.chmod(0o640)
    assert open_error(path).code == "security.key.wrong_mode"


def test_symlink_in_place_of_the_key_file_is_rejected(path: Path) -> None:
    NodeKeys.create(path.with_name("real"))
    path.symlink_to(path.with_name("real"))
    assert open_error(path).code == "security.key.unreadable"


@pytest.mark.parametrize(
    "whole", [version_1_key_file, lambda: keyfile.serialize(a_file_of_three_log_keys())], ids=["first", "present"]
)
def test_key_file_with_any_corrupt_or_missing_byte_is_rejected(path: Path, whole: Callable[[], bytes]) -> None:
    content = whole().removesuffix(b"\n")
    for at in range(len(content)):
        if at != len("stackd-key:"):  # skip the version field
            put(path, content[:at] + bytes([content[at] ^ 1]) + content[at + 1 :])
            assert open_error(path).code == "security.key.damaged"
        put(path, content[:at])
        assert open_error(path).code == "security.key.damaged"


def a_file_of_three_log_keys() -> keyfile.KeyFileContents:
    wrapped = keyfile.WrappedKey(key_id="k" * 16, sealed=b"s" * 60)
    return keyfile.KeyFileContents(kek_id="k" * 16, kek=b"k" * 32, cluster=wrapped, logs=(wrapped,) * 3)


def test_well_formed_key_file_with_undecryptable_keys_is_rejected(path: Path) -> None:
    put(path, keyfile.serialize(a_file_of_three_log_keys()))
    assert open_error(path).code == "security.key.damaged"


def test_key_file_from_a_newer_version_is_rejected(path: Path) -> None:
    NodeKeys.create(path)
    put(path, path.read_bytes().replace(b"stackd-key:2:", b"stackd-key:20:"))
    assert open_error(path).code == "security.key.newer_version"


def test_version_1_key_file_is_upgraded_with_the_same_keys(path: Path) -> None:
    put(path, version_1_key_file())
    sealed = ROOT.sealer(Purpose.LOG).seal(b"log", b"place")
    for _ in range(2):
        keys = NodeKeys.open(path)
        assert keys.cluster.key_id == ROOT.key_id
        assert keys.log.current.open(sealed, b"place") == b"log"
        assert keyfile.read(path) != ROOT.material
    assert os.listdir(path.parent) == ["key"]


def test_node_with_several_raft_log_keys_encrypts_with_the_newest_and_decrypts_with_all(path: Path) -> None:
    old, new = b"o" * 32, b"n" * 32
    before, fresh = AesGcmSealer(old), AesGcmSealer(new).key_id
    sealed = before.seal(b"old", b"")
    keyfile.create(path, _wrap_keys(RootKey.generate(), ROOT, [old, new], store_kek=True))
    keys = NodeKeys.open(path)
    keys.rotate_key_encryption_key()
    for ring in (keys.log, NodeKeys.open(path).log):
        assert ring.current.key_id == fresh != before.key_id
        older = ring.find(before.key_id)
        assert older is not None
        assert older.open(sealed, b"") == b"old"


def test_rotating_the_key_encryption_key_keeps_the_wrapped_keys(path: Path) -> None:
    keys = NodeKeys.create(path)
    before = keyfile.read(path)
    keys.rotate_key_encryption_key()
    after, found = keyfile.read(path), NodeKeys.open(path)
    assert isinstance(before, keyfile.KeyFileContents)
    assert isinstance(after, keyfile.KeyFileContents)
    assert before.kek_id != after.kek_id
    assert (found.cluster.key_id, found.log.current.key_id) == (keys.cluster.key_id, keys.log.current.key_id)


def test_failed_key_rotation_changes_nothing(path: Path) -> None:
    keys = NodeKeys.create(path)
    current = keys.log.current.key_id
    moved = path.parent.with_name("moved")
    path.parent.rename(moved)
    for rotate in (keys.rotate_key_encryption_key, keys.lock):
        with pytest.raises(StackdError) as failed:
            rotate()
        assert failed.value.code == "security.key.not_written"
    moved.rename(path.parent)
    assert not keys.autolock
    keys.rotate_key_encryption_key()
    assert NodeKeys.open(path).log.current.key_id == current


def test_locked_key_file_opens_only_with_the_unlock_key(path: Path) -> None:
    keys = NodeKeys.create(path)
    unlock_key = keys.lock()
    assert open_error(path).code == "security.key.locked"
    found = NodeKeys.open(path, f"  {unlock_key.upper()}\n")
    assert found.autolock
    assert found.cluster.key_id == keys.cluster.key_id
    assert keys.cluster.material not in base64.b64decode(path.read_bytes().strip().split(b":")[3])


def test_wrong_and_mistyped_unlock_keys_have_different_error_codes(path: Path) -> None:
    keys = NodeKeys.create(path)
    old = keys.lock()
    new = keys.lock()
    assert open_error(path, old).code == "security.key.wrong_unlock_key"
    for mistyped in (new[:-1], new + "a", new.replace(new[20], "b" if new[20] != "b" else "c", 1), "hello", "0189", "ä"):
        refused = open_error(path, mistyped)
        assert refused.code == "security.key.bad_unlock_key"
        assert mistyped not in str(refused)


def test_key_file_stays_locked_until_autolock_is_turned_off(path: Path) -> None:
    unlock_key = NodeKeys.create(path).lock()
    keys = NodeKeys.open(path, unlock_key)
    assert open_error(path).code == "security.key.locked"
    keys.rotate_key_encryption_key()
    assert NodeKeys.open(path).log.current.key_id == keys.log.current.key_id


def test_several_nodes_can_share_an_unlock_key(tmp_path: Path) -> None:
    unlock_key = NodeKeys.create(tmp_path / "one").lock()
    assert NodeKeys.create(tmp_path / "two").lock(unlock_key) == unlock_key
    assert NodeKeys.open(tmp_path / "two", unlock_key).autolock


def test_copy_of_a_key_file_opens_with_the_same_keys_and_autolock_setting(path: Path) -> None:
    keys = NodeKeys.create(path)
    copy = NodeKeys.parse(keys.copy(), path.with_name("restored"))
    assert copy.cluster.key_id == keys.cluster.key_id
    assert not path.with_name("restored").exists()
    unlock_key = keys.lock()
    with pytest.raises(StackdError) as refused:
        NodeKeys.parse(keys.copy(), path)
    assert refused.value.code == "security.key.locked"
    assert NodeKeys.parse(keys.copy(), path, unlock_key).cluster.key_id == keys.cluster.key_id


def test_node_keys_repr_hides_key_material(path: Path) -> None:
    keys = NodeKeys.create(path, RootKey(b"secretsecretsecretsecretsecretse"))
    assert "secret" not in f"{keys!r} {keys.log!r} {vars(keys.log)}"
