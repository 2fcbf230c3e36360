"""Contents on their way to a node."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncGenerator
from pathlib import Path

import pytest

from stackd.base.errors import Unavailable
from stackd.content.carrier import Carrier, Piece
from stackd.content.store import ContentStore

DATA = b"0123456789" * 10
NAME = hashlib.sha256(DATA).hexdigest()


class Line:
    """Gives 30 bytes at a time and breaks off after so many of them."""

    def __init__(self, breaks_after: int) -> None:
        self.asked: list[int] = []
        self._breaks_after = breaks_after

    async def fetch(self, digest: str, offset: int) -> AsyncGenerator[Piece]:
        self.asked.append(offset)
        for number in range(self._breaks_after):
            begin = offset + 30 * number
            yield Piece(DATA[begin : begin + 30], len(DATA))
            if begin + 30 >= len(DATA):
                return
        raise Unavailable("content.nowhere", "the line is down")


def test_what_breaks_off_is_gone_on_with_as_long_as_something_comes(tmp_path: Path) -> None:
    line = Line(breaks_after=2)
    path = asyncio.run(Carrier(ContentStore(tmp_path), line.fetch).bring(NAME))
    assert path.read_bytes() == DATA
    assert line.asked == [0, 60]


def test_what_somebody_else_sends_meanwhile_is_not_taken_twice(tmp_path: Path) -> None:
    store, line = ContentStore(tmp_path), Line(breaks_after=9)

    async def fetch(digest: str, offset: int) -> AsyncGenerator[Piece]:
        async for piece in line.fetch(digest, offset):
            yield piece
            if store.arrived(digest) == 30:
                store.append(digest, 30, DATA[30:45], len(DATA))

    assert asyncio.run(Carrier(store, fetch).bring(NAME)).read_bytes() == DATA
    assert line.asked == [0, 45]


def test_nobody_to_ask_is_an_error_that_passes(tmp_path: Path) -> None:
    line = Line(breaks_after=0)
    with pytest.raises(Unavailable):
        asyncio.run(Carrier(ContentStore(tmp_path), line.fetch).bring(NAME))
    assert line.asked == [0]


def test_many_that_wait_for_one_content_get_it_once_even_if_the_first_gives_up(tmp_path: Path) -> None:
    line = Line(breaks_after=9)

    async def story() -> None:
        carrier = Carrier(ContentStore(tmp_path), line.fetch)
        first, *others = [asyncio.create_task(carrier.bring(NAME)) for _ in range(5)]
        await asyncio.sleep(0)
        first.cancel()
        assert {path.read_bytes() for path in await asyncio.gather(*others)} == {DATA}

    asyncio.run(story())
    assert line.asked == [0]
