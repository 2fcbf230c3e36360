"""Tests of `ContentFetcher`, which downloads content to a node."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncGenerator
from pathlib import Path

import pytest

from stackd.base.errors import Unavailable
from stackd.content.fetcher import ContentChunk, ContentFetcher
from stackd.content.store import ContentStore
from tests.support.simulator.loop import run

DATA = b"0123456789" * 10
NAME = hashlib.sha256(DATA).hexdigest()


class FlakySource:
    """A fake content source that yields 30-byte chunks and fails after `breaks_after` chunks."""

    def __init__(self, breaks_after: int) -> None:
        self.requested_offsets: list[int] = []
        self._breaks_after = breaks_after

    async def fetch(self, digest: str, offset: int) -> AsyncGenerator[ContentChunk]:
        self.requested_offsets.append(offset)
        for number in range(self._breaks_after):
            begin = offset + 30 * number
            yield ContentChunk(DATA[begin : begin + 30], len(DATA))
            if begin + 30 >= len(DATA):
                return
        raise Unavailable("content.nowhere", "the line is down")


def test_content_fetcher_resumes_an_interrupted_download(tmp_path: Path) -> None:
    source = FlakySource(breaks_after=2)
    path = asyncio.run(ContentFetcher(ContentStore(tmp_path), source.fetch).ensure_local(NAME))
    assert path.read_bytes() == DATA
    assert source.requested_offsets == [0, 60]


def test_file_download_skips_bytes_already_stored_by_a_concurrent_upload_of_the_same_file(tmp_path: Path) -> None:
    store, source = ContentStore(tmp_path), FlakySource(breaks_after=9)

    async def fetch(digest: str, offset: int) -> AsyncGenerator[ContentChunk]:
        async for piece in source.fetch(digest, offset):
            yield piece
            if store.received_bytes(digest) == 30:
                store.append(digest, 30, DATA[30:45], len(DATA))

    assert asyncio.run(ContentFetcher(store, fetch).ensure_local(NAME)).read_bytes() == DATA
    assert source.requested_offsets == [0, 45]


def test_content_fetcher_raises_unavailable_when_a_download_makes_no_progress(tmp_path: Path) -> None:
    source = FlakySource(breaks_after=0)
    with pytest.raises(Unavailable):
        asyncio.run(ContentFetcher(ContentStore(tmp_path), source.fetch).ensure_local(NAME))
    assert source.requested_offsets == [0]


def test_content_fetcher_shares_one_download_even_if_the_first_caller_is_cancelled(tmp_path, monkeypatch):
    """Virtual time ensures that all callers arrive, and the first is cancelled, during the download."""
    source = FlakySource(breaks_after=9)

    async def slow_disk_call(function, *arguments):
        await asyncio.sleep(1)
        return function(*arguments)

    monkeypatch.setattr(asyncio, "to_thread", slow_disk_call)

    async def scenario() -> None:
        fetcher = ContentFetcher(ContentStore(tmp_path), source.fetch)
        first, *others = [asyncio.create_task(fetcher.ensure_local(NAME)) for _ in range(5)]
        await asyncio.sleep(3.5)
        assert 0 < fetcher.store.received_bytes(NAME) < len(DATA)
        first.cancel()
        assert {path.read_bytes() for path in await asyncio.gather(*others)} == {DATA}

    run(scenario())
    assert source.requested_offsets == [0]


def test_caller_that_looked_just_before_a_download_ended_requests_nothing(tmp_path, monkeypatch):
    source = FlakySource(breaks_after=9)

    async def disk_call(function, *arguments):
        result = function(*arguments)
        await asyncio.sleep(100 if asyncio.current_task().get_name() == "late" else 1)
        return result

    monkeypatch.setattr(asyncio, "to_thread", disk_call)

    async def scenario():
        fetcher = ContentFetcher(ContentStore(tmp_path), source.fetch)
        late = asyncio.create_task(fetcher.ensure_local(NAME), name="late")
        assert await fetcher.ensure_local(NAME) == await late

    run(scenario())
    assert source.requested_offsets == [0]
