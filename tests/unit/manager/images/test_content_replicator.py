"""Tests of content replication between managers."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncGenerator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from stackd.api.content import ContentsHeld, FetchContentRequest, HoldContentsRequest, SendContentRequest
from stackd.base.errors import StackdError, Unavailable
from stackd.content.fetcher import ContentChunk, ContentFetcher
from stackd.content.store import ContentStore
from stackd.engine.state.model import SpecRow
from stackd.engine.state.store import Changes
from stackd.manager.images import content_replicator
from stackd.manager.images.content_replicator import ContentReplicator
from stackd.spec.stack import ContainerSpec, Mount, MountType, TaskSpec

DATA = b"0123456789" * 10
NAME = hashlib.sha256(DATA).hexdigest()
CALLER: Any = SimpleNamespace(principal="ann")


class Managers:
    """Content stores of several managers. Managers listed in `away` do not respond."""

    def __init__(self, root: Path, number: int) -> None:
        self.away: set[str] = set()
        self.listeners: list[Any] = []
        self.specs: dict[str, SpecRow] = {}
        self.stores = {f"m{n}": ContentStore(root / f"m{n}") for n in range(number)}
        self.all = {name: self._manager(name) for name in self.stores}

    def _manager(self, me: str) -> ContentReplicator:
        async def fetch(digest: str, offset: int) -> AsyncGenerator[ContentChunk]:
            for name, store in self.stores.items():
                if name not in {me, *self.away} and store.has(digest):
                    data = store.path(digest).read_bytes()[offset:]
                    for begin in range(0, len(data), 30):
                        yield ContentChunk(data[begin : begin + 30], offset + len(data))
                    return
            raise Unavailable("content.nowhere", "nobody has it")

        async def hold(address: str, request: HoldContentsRequest) -> ContentsHeld:
            if address in self.away:
                raise Unavailable("api.manager.unreachable", "away")
            return await self.all[address].hold(request, CALLER)

        async def members() -> list[Any]:
            return [SimpleNamespace(node=name, is_voter=True) for name in self.stores]

        writer = SimpleNamespace(view=SimpleNamespace(specs=self.specs, cluster=None), listen=self.listeners.append)
        around: Any = SimpleNamespace(me=me, address_of=lambda node: node)
        consensus: Any = SimpleNamespace(members=members)
        return ContentReplicator(ContentFetcher(self.stores[me], fetch), writer, consensus, around, hold, None)  # type: ignore[arg-type]

    def holders(self) -> list[str]:
        return [name for name, store in self.stores.items() if store.has(NAME)]


@pytest.mark.parametrize(
    ("number", "away", "stored"),
    [(1, "", True), (3, "", True), (3, "m1", True), (3, "m1 m2", False), (2, "m1", False)],
)
def test_blob_replication_needs_a_majority_of_managers(tmp_path: Path, number: int, away: str, stored: bool) -> None:
    async def story() -> None:
        managers = Managers(tmp_path, number)
        managers.away = set(away.split())
        managers.stores["m0"].add(lambda file: file.write(DATA))
        if not stored:
            with pytest.raises(Unavailable) as caught:
                await managers.all["m0"].replicate({NAME})
            assert caught.value.code == "content.majority"
            return
        await managers.all["m0"].replicate({NAME})
        assert len(managers.holders()) > number // 2

    asyncio.run(story())


def spec_mounting(digest: str) -> SpecRow:
    mount = Mount(type=MountType.BIND, target="/www", content=digest)
    return SpecRow(digest=digest, spec=TaskSpec(container=ContainerSpec(image="x", mounts=(mount,))))


def test_manager_fetches_referenced_blobs_that_it_lacks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Content that is unavailable at first is retried."""
    monkeypatch.setattr(content_replicator, "RETRY_SECONDS", 0.01)

    async def story() -> None:
        managers = Managers(tmp_path, 2)
        managers.specs[NAME] = spec_mounting(NAME)
        life = asyncio.create_task(managers.all["m1"].run())
        await asyncio.sleep(0.03)
        managers.stores["m0"].add(lambda file: file.write(DATA))
        async with asyncio.timeout(5):
            while managers.holders() != ["m0", "m1"]:
                await asyncio.sleep(0.005)
            later = managers.stores["m0"].add(lambda file: file.write(b"referenced later")).digest
            row = managers.specs[later] = spec_mounting(later)
            for listener in managers.listeners:
                listener(Changes(index=1, now=0, puts=(row,)))  # as after an installed snapshot
            while not managers.stores["m1"].has(later):
                await asyncio.sleep(0.005)
        life.cancel()

    asyncio.run(story())


def test_blob_is_uploaded_in_chunks_and_fetched_from_an_offset(tmp_path: Path) -> None:
    async def story() -> None:
        manager = Managers(tmp_path, 1).all["m0"]
        arrived = 0
        while arrived < len(DATA):
            request = SendContentRequest(digest=NAME, size_bytes=100, offset=arrived, data=DATA[arrived : arrived + 40])
            arrived = (await manager.receive(request, CALLER)).arrived_bytes
        pieces = [one async for one in manager.fetch(FetchContentRequest(digest=NAME, offset=70), CALLER)]
        assert b"".join(one.data for one in pieces) == DATA[70:]
        with pytest.raises(StackdError) as caught:
            [one async for one in manager.fetch(FetchContentRequest(digest="0" * 64), CALLER)]
        assert caught.value.code == "content.missing"

    asyncio.run(story())
