"""Contents on a node's disk: whole and checked, or gone on with."""

from __future__ import annotations

import hashlib
import os
import time
from pathlib import Path

import pytest

from stackd.base.errors import NotFound, Refused, StackdError
from stackd.content.store import Content, ContentStore

DATA = b"0123456789" * 5
NAME = hashlib.sha256(DATA).hexdigest()


def test_what_is_added_is_found_by_its_sha256(tmp_path: Path) -> None:
    store = ContentStore(tmp_path / "content")
    assert not store.has(NAME)
    assert store.add(lambda file: file.write(DATA)) == Content(NAME, 50)
    assert store.path(NAME).read_bytes() == DATA
    assert [path.name for path in (tmp_path / "content").iterdir()] == [NAME]


def test_what_can_not_be_made_leaves_nothing_behind(tmp_path: Path) -> None:
    def write(file: object) -> None:
        raise StackdError("spec.file.missing", "gone")

    with pytest.raises(StackdError, match="gone"):
        ContentStore(tmp_path).add(write)
    assert not list(tmp_path.iterdir())


def test_a_content_comes_in_pieces_and_is_there_once_it_is_whole(tmp_path: Path) -> None:
    store = ContentStore(tmp_path)
    assert store.append(NAME, 0, DATA[:20], 50) == 20
    with pytest.raises(NotFound):
        store.path(NAME)
    assert ContentStore(tmp_path).arrived(NAME) == 20  # also after a restart
    assert store.append(NAME, 20, DATA[20:], 50) == 50
    assert store.path(NAME).read_bytes() == DATA
    assert store.append(NAME, 0, DATA[:20], 50) == 50  # somebody else sends it as well


def test_bytes_out_of_turn_are_passed_over_and_the_sender_told_where_to_go_on(tmp_path: Path) -> None:
    store = ContentStore(tmp_path)
    assert store.append(NAME, 30, DATA[30:], 50) == 0
    assert store.append(NAME, 0, DATA[:20], 50) == 20
    assert store.append(NAME, 0, DATA[:20], 50) == 20
    assert store.append(NAME, 20, b"", 50) == 20  # how far is it?


def test_another_content_than_was_said_is_thrown_away(tmp_path: Path) -> None:
    store = ContentStore(tmp_path)
    with pytest.raises(StackdError) as caught:
        store.append(NAME, 0, b"something else", 14)
    assert caught.value.code == "content.damaged"
    assert store.arrived(NAME) == 0
    assert not list(tmp_path.iterdir())


def test_what_would_leave_no_room_to_others_is_refused_before_it_begins(tmp_path: Path) -> None:
    store = ContentStore(tmp_path)
    with pytest.raises(Refused) as caught:
        store.append(NAME, 0, DATA, 1 << 60)
    assert caught.value.code == "content.room"
    assert store.arrived(NAME) == 0


def test_a_name_can_not_lead_elsewhere(tmp_path: Path) -> None:
    for name in ("../secret", "", NAME.upper(), NAME + "0", "\n" + NAME[1:]):
        with pytest.raises(StackdError) as caught:
            ContentStore(tmp_path).path(name)
        assert caught.value.code == "content.name"


def test_only_what_nobody_needs_or_asks_for_is_removed(tmp_path: Path) -> None:
    store = ContentStore(tmp_path)
    needed, old, asked = (store.add(lambda file, text=text: file.write(text)).digest for text in (b"a", b"b", b"c"))
    store.append(NAME, 0, DATA[:20], 50)
    for path in tmp_path.iterdir():
        os.utime(path, (time.time() - 100,) * 2)
    assert store.has(asked)
    assert sorted(store.sweep({needed}, 60)) == sorted((old, f"{NAME}.part"))
    assert store.has(needed)
    assert store.has(asked)
