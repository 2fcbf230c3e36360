"""A stored order outlasts a torn write, and needs no free space."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.agent.mirrors.order_file import SLOT_BYTES, OrderFile, StoredOrder, list_copies
from stackd.engine.mirrors.rules import first_order


def an_order(epoch, volumes=("shop_data",)):
    return StoredOrder(order=replace(first_order("a", 100), epoch=epoch), number=3, volumes=volumes)


@pytest.fixture
def directory(tmp_path):
    return tmp_path / "mirrors" / "m1"


def test_each_daemon_finds_the_latest_order_in_the_same_blocks(directory):
    assert OrderFile(directory).load() is None
    files = set()
    for epoch in range(1, 5):
        file = OrderFile(directory)
        file.load()
        file.store(an_order(epoch))
        assert OrderFile(directory).load() == an_order(epoch)
        files.add((file.path.stat().st_ino, file.path.stat().st_size))
    assert len(files) == 1
    assert list_copies(directory.parent) == ["m1"]


@pytest.mark.parametrize("stored", [1, 2])
def test_write_that_is_torn_at_any_byte_leaves_the_previous_order(directory, stored):
    file = OrderFile(directory)
    for epoch in range(1, stored + 1):
        file.store(an_order(epoch))
    before = file.path.read_bytes()
    file.store(an_order(9, volumes=("longer", "than", "before")))
    after = file.path.read_bytes()
    changed = [position for position in range(len(after)) if before[position] != after[position]]
    for position in changed[1:]:
        file.path.write_bytes(after[:position] + before[position:])
        assert OrderFile(directory).load() == an_order(stored)


def test_order_that_is_too_large_changes_nothing(directory):
    file = OrderFile(directory)
    file.store(an_order(1))
    with pytest.raises(OSError, match="too many volumes"):
        file.store(an_order(2, volumes=("v" * SLOT_BYTES,)))
    assert OrderFile(directory).load() == an_order(1)
