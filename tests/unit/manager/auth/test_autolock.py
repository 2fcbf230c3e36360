"""Tests of autolock: the unlock key is sealed in the store, and each manager locks its key file with it."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from stackd.base.errors import StackdError
from stackd.base.records import encode
from stackd.base.time import Instant
from stackd.engine.state.model import Cluster, Row
from stackd.engine.state.store import Store, Transaction
from stackd.manager.auth.autolock import Autolock
from stackd.security.keyring import NodeKeys
from stackd.security.keys import Purpose, RootKey


class Managers:
    """A store and two managers with key files."""

    def __init__(self, path: Path) -> None:
        self.store = Store()
        self.log_end = 0
        cluster_key = RootKey.generate()
        self.paths = (path / "one", path / "two")
        self.sealer = cluster_key.sealer(Purpose.AUTHORITY)
        self.locks = [self.started(NodeKeys.create(one, cluster_key)) for one in self.paths]
        self.cluster = Cluster(id="c", created_at=Instant(0))
        self.write(b"")

    def started(self, keys: NodeKeys) -> Autolock:
        return Autolock(lambda: self.store.view, self.sealer, keys, lambda: self.log_end)

    def write(self, sealed: bytes) -> None:
        self._apply(msgspec.structs.replace(self.cluster, sealed_unlock_key=sealed))

    def write_another_row(self) -> None:
        self._apply()

    def _apply(self, *rows: Row) -> None:
        changes = self.store.apply(self.store.index + 1, encode(Transaction(now=Instant(1), puts=rows)))
        for lock in self.locks:
            lock.notice(changes)

    def opens(self, unlock_key: str) -> list[bool]:
        return [_opens(path, unlock_key) for path in self.paths]


def _opens(path: Path, unlock_key: str) -> bool:
    try:
        NodeKeys.open(path, unlock_key)
    except StackdError as error:
        return error.code not in ("security.key.locked", "security.key.wrong_unlock_key")
    return True


@pytest.fixture
def managers(tmp_path: Path) -> Managers:
    return Managers(tmp_path)


def test_enabling_autolock_locks_every_manager_with_the_same_key(managers: Managers) -> None:
    lock = managers.locks[0]
    managers.write(lock.sealed(on=True, rotate=False))
    assert lock.opened() == managers.locks[1].opened() != ""
    assert managers.opens("") == [False, False]
    assert managers.opens(lock.opened()) == [True, True]


def test_unlock_key_changes_only_when_rotated(managers: Managers) -> None:
    lock = managers.locks[0]
    managers.write(lock.sealed(on=True, rotate=False))
    first = lock.opened()
    managers.write(lock.sealed(on=True, rotate=False))
    assert lock.opened() == first
    managers.write(lock.sealed(on=True, rotate=True))
    assert lock.opened() != first
    assert managers.opens(first) == [False, False]
    assert managers.opens(lock.opened()) == [True, True]


def test_disabling_autolock_unlocks_every_managers_key_file(managers: Managers) -> None:
    lock = managers.locks[0]
    managers.write(lock.sealed(on=True, rotate=False))
    managers.write(lock.sealed(on=False, rotate=False))
    assert lock.opened() == ""
    assert managers.opens("") == [True, True]


def test_offline_manager_adopts_the_unlock_key_when_it_returns(managers: Managers) -> None:
    managers.locks.pop()
    managers.write(managers.locks[0].sealed(on=True, rotate=False))
    assert managers.opens("") == [False, True]
    managers.locks.append(managers.started(NodeKeys.open(managers.paths[1])))
    managers.write_another_row()
    assert managers.opens("") == [False, False]


def test_autolock_ignores_old_unlock_keys_while_replaying_the_log(managers: Managers) -> None:
    """The replayed entries have no key, then a first key, then the current key."""
    first, second = managers.locks[0].sealed(on=True, rotate=True), managers.locks[0].sealed(on=True, rotate=True)
    managers.write(second)
    present = managers.locks[0].opened()
    managers.log_end = managers.store.index + 3
    for sealed in (b"", first, second):
        managers.write(sealed)
        assert managers.opens("") == [False, False]
        assert managers.opens(present) == [True, True]


def test_failed_key_file_write_does_not_stop_other_managers_from_locking(managers: Managers) -> None:
    managers.paths[0].parent.joinpath("one.new").mkdir()
    managers.write(managers.locks[0].sealed(on=True, rotate=False))
    assert managers.opens("")[1] is False


def test_unlock_key_is_not_stored_in_plaintext(managers: Managers) -> None:
    sealed = managers.locks[0].sealed(on=True, rotate=False)
    managers.write(sealed)
    assert managers.locks[0].opened().encode() not in sealed
