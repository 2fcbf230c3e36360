"""Tests of the on-disk content store: digest verification, resumable writes and garbage collection."""

from __future__ import annotations

import hashlib
import os
import time
from pathlib import Path

import pytest

from stackd.base.errors import NotFound, Refused, StackdError
from stackd.content.store import ContentStore, StoredContent

DATA = b"0123456789" * 5
NAME = hashlib.sha256(DATA).hexdigest()


def test_content_store_finds_added_content_by_its_sha256(tmp_path: Path) -> None:
    store = ContentStore(tmp_path / "content")
    assert not store.has(NAME)
    assert store.add(lambda file: file.write(DATA)) == StoredContent(NAME, 50)
    assert store.path(NAME).read_bytes() == DATA
    assert [path.name for path in (tmp_path / "content").iterdir()] == [NAME]


def test_content_store_add_leaves_no_file_when_the_writer_fails(tmp_path: Path) -> None:
    def write(file: object) -> None:
        raise StackdError("spec.file.missing", "gone")

    with pytest.raises(StackdError, match="gone"):
        ContentStore(tmp_path).add(write)
    assert not list(tmp_path.iterdir())


def test_file_received_in_chunks_appears_in_the_content_addressed_store_only_when_complete(tmp_path: Path) -> None:
    store = ContentStore(tmp_path)
    assert store.append(NAME, 0, DATA[:20], 50) == 20
    with pytest.raises(NotFound):
        store.path(NAME)
    assert ContentStore(tmp_path).received_bytes(NAME) == 20  # partial content survives a restart
    assert store.append(NAME, 20, DATA[20:], 50) == 50
    assert store.path(NAME).read_bytes() == DATA
    assert store.append(NAME, 0, DATA[:20], 50) == 50  # a second sender is told that it is complete


def test_upload_chunk_at_a_wrong_offset_is_ignored_and_the_offset_to_resume_from_is_returned(tmp_path: Path) -> None:
    store = ContentStore(tmp_path)
    assert store.append(NAME, 30, DATA[30:], 50) == 0
    assert store.append(NAME, 0, DATA[:20], 50) == 20
    assert store.append(NAME, 0, DATA[:20], 50) == 20
    assert store.append(NAME, 20, b"", 50) == 20  # an empty append queries the offset


def test_content_store_discards_content_that_does_not_match_its_digest(tmp_path: Path) -> None:
    store = ContentStore(tmp_path)
    with pytest.raises(StackdError) as caught:
        store.append(NAME, 0, b"something else", 14)
    assert caught.value.code == "content.damaged"
    assert store.received_bytes(NAME) == 0
    assert not list(tmp_path.iterdir())


def test_content_store_rejects_content_that_would_fill_the_disk(tmp_path: Path) -> None:
    store = ContentStore(tmp_path)
    with pytest.raises(Refused) as caught:
        store.append(NAME, 0, DATA, 1 << 60)
    assert caught.value.code == "content.room"
    assert store.received_bytes(NAME) == 0


def test_content_store_rejects_names_that_are_not_sha256_digests(tmp_path: Path) -> None:
    for name in ("../secret", "", NAME.upper(), NAME + "0", "\n" + NAME[1:]):
        with pytest.raises(StackdError) as caught:
            ContentStore(tmp_path).path(name)
        assert caught.value.code == "content.name"


def test_file_store_garbage_collection_removes_only_unreferenced_files_not_used_recently(tmp_path: Path) -> None:
    store = ContentStore(tmp_path)
    needed, old, asked = (store.add(lambda file, text=text: file.write(text)).digest for text in (b"a", b"b", b"c"))
    store.append(NAME, 0, DATA[:20], 50)
    for path in tmp_path.iterdir():
        os.utime(path, (time.time() - 100,) * 2)
    assert store.has(asked)
    assert sorted(store.sweep({needed}, 60)) == sorted((old, f"{NAME}.part"))
    assert store.has(needed)
    assert store.has(asked)
