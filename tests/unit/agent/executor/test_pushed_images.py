"""Images that were pushed to the cluster are fetched from a manager, never from a registry."""

from __future__ import annotations

import asyncio
import hashlib
import json
from collections.abc import AsyncGenerator
from pathlib import Path
from unittest.mock import Mock

import pytest

from stackd.agent.executor.docker import DockerExecutor
from stackd.agent.executor.process.image_cache import ProcessImageCache
from stackd.agent.executor.pushed_images import PushedImages
from stackd.base.errors import TaskFault, Unavailable
from stackd.base.time import Instant
from stackd.content.fetcher import ContentChunk, ContentFetcher
from stackd.content.store import ContentStore
from stackd.engine.state.values import PushedImage
from stackd.images.logins import RegistryLogins
from stackd.images.model import Image
from tests.support.builders.docker import a_context
from tests.support.fakes.docker_engine import FakeEngine, fake_engine

ARCHIVE = b"an archive"
CONTENT = hashlib.sha256(ARCHIVE).hexdigest()
WEB = PushedImage(name="shop/web:1", content=CONTENT, size_bytes=10, pushed_at=Instant(1), ids=("0" * 64,))


def carrier(tmp_path: Path, *, is_there: bool = True) -> ContentFetcher:
    async def fetch(digest: str, offset: int) -> AsyncGenerator[ContentChunk]:
        if not is_there:
            raise Unavailable("content.nowhere", "no manager can be asked")
        yield ContentChunk(ARCHIVE[offset:], len(ARCHIVE))

    return ContentFetcher(ContentStore(tmp_path / "content"), fetch)


def prepared(engine: FakeEngine, tmp_path: Path, carrier: ContentFetcher, *, is_manager: bool = False, tasks: int = 1) -> None:
    """Prepare tasks that use the pushed image, on a new executor."""

    async def main() -> None:
        executor = DockerExecutor(engine.url, tmp_path / "state")
        executor.images.pushed.connect(carrier, lambda: is_manager)
        executor.images.pushed.apply((WEB,))
        try:
            await executor.start()
            for _ in range(tasks):
                async with asyncio.timeout(30):
                    await executor.controller(a_context(image="docker.io/shop/web:1")).prepare()
        finally:
            await executor.close()

    asyncio.run(main())


@pytest.mark.parametrize("is_manager", [False, True])
def test_image_uploaded_to_the_cluster_is_loaded_into_docker_once_without_a_registry_pull(
    tmp_path: Path, is_manager: bool
) -> None:
    road = carrier(tmp_path)
    with fake_engine(tmp_path / "docker.sock") as engine:
        prepared(engine, tmp_path, road, is_manager=is_manager, tasks=2)
        assert (engine.loads, engine.logins) == (1, [])
    assert road.store.has(CONTENT) is is_manager, "only managers keep the archive"


def test_task_setup_fails_if_no_manager_can_provide_an_image_uploaded_to_the_cluster(tmp_path: Path) -> None:
    with fake_engine(tmp_path / "docker.sock") as engine, pytest.raises(TaskFault) as fault:
        prepared(engine, tmp_path, carrier(tmp_path, is_there=False))
    assert fault.value.code == "content.nowhere"
    assert json.dumps(engine.logins) == "[]"


@pytest.mark.parametrize(
    ("is_in_cluster", "retained", "is_removed"),
    [(True, None, True), (False, None, False), (False, {WEB.name}, False), (False, set(), True)],
)
def test_last_copy_of_a_pushed_image_is_removed_only_once_the_leader_says_that_nothing_needs_it(
    tmp_path: Path, is_in_cluster: bool, retained: set[str] | None, is_removed: bool
) -> None:
    pushed, image, store = PushedImages(), Image(name=WEB.name, id=WEB.ids[0], from_cluster=True), Mock()
    pushed.connect(carrier(tmp_path), lambda: False)
    pushed.apply((WEB,) if is_in_cluster else ())
    store.list_images.return_value = [Mock(image=image, used_by=(), exited_tasks=(), used_at=0)]
    store.prune.return_value = [image], 10
    collected = asyncio.run(ProcessImageCache(store, RegistryLogins(), pushed).remove_unused(retained, 0))
    assert collected.names == ((WEB.name,) if is_removed else ())
