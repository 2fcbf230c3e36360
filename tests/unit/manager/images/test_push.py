"""Tests of pushing images to the cluster."""

from __future__ import annotations

import asyncio
import hashlib
import json
from collections.abc import Collection
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from stackd.api.control.images import PushImagesRequest, UnpushImageRequest
from stackd.api.rpc.method import Empty
from stackd.base.errors import Refused, StackdError
from stackd.base.ids import NodeId
from stackd.base.levels import FEATURE_LEVEL
from stackd.content.store import ContentStore
from stackd.engine.admit.inputs import RaiseLevel
from stackd.manager.dispatcher.assignments import NodeAssignments
from stackd.manager.images import content_replicator
from stackd.manager.images.content_replicator import ContentReplicator
from stackd.manager.images.push import ImagePushHandlers
from stackd.manager.images.references import needed_contents
from tests.support.builders.live_manager import ANN, LiveManager
from tests.support.builders.manager import unseal
from tests.support.images.archives import an_archive, docker_archive, image_config, tar_of
from tests.support.images.layered import LayerCluster, a_layer

FILES = tar_of({"a": b"1"})


def test_pushed_image_is_recorded_only_after_its_archive_is_replicated(tmp_path: Path) -> None:
    store = ContentStore(tmp_path / "content")
    secured: list[str] = []

    async def story() -> None:
        async with LiveManager(threads=True).running() as manager, asyncio.timeout(60):
            await manager.submit(RaiseLevel(level=FEATURE_LEVEL))

            async def replicate(digests: Collection[str]) -> None:
                assert not {one.content for one in manager.view.cluster.images} & set(digests)
                secured.extend(digests)

            contents: Any = SimpleNamespace(store=store, replicate=replicate, space=AsyncMock())
            desk = ImagePushHandlers(contents, manager.writer)
            session = NodeAssignments(manager.view, NodeId("node9"), unseal)
            session.complete()

            first = store.add(lambda file: file.write(docker_archive(FILES, name="shop/web:1", Env=["A=1"]))).digest
            (shown,) = (await desk.push(PushImagesRequest(content=first), ANN)).items
            assert (shown.name, secured) == ("shop/web:1", [first])
            (told,) = session.changes(())
            (image,) = told.images
            settings = json.dumps(image_config([FILES], {"Env": ["A=1"]})).encode()
            assert image.ids == (hashlib.sha256(settings).hexdigest(),), "by which a node knows that it has it"

            second = store.add(lambda file: file.write(an_archive(FILES, name="1"))).digest
            with pytest.raises(StackdError) as nameless:
                await desk.push(PushImagesRequest(content=second), ANN)
            assert nameless.value.code == "image.archive.nameless"
            await desk.push(PushImagesRequest(content=second, name="shop/web:1"), ANN)
            (image,) = manager.view.cluster.images
            assert (image.content, image.renamed, len(image.ids)) == (second, True, 2), "it is for two platforms"
            assert needed_contents(manager.view) == {second}

            junk = store.add(lambda file: file.write(b"no archive")).digest
            with pytest.raises(StackdError) as refused:
                await desk.push(PushImagesRequest(content=junk), ANN)
            assert refused.value.code == "image.archive.bad"
            assert junk not in secured

            await desk.unpush(UnpushImageRequest(name="docker.io/shop/web:1"), ANN)
            assert (await desk.pushed(Empty(), ANN)).items == ()
            with pytest.raises(Refused) as unknown:
                await desk.unpush(UnpushImageRequest(name="shop/web:1"), ANN)
            assert unknown.value.code == "image.not_pushed"

    asyncio.run(story())


def test_layers_reach_a_new_manager_and_leave_with_their_last_image(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(content_replicator, "SWEEP_SECONDS", 0.01)
    monkeypatch.setattr(content_replicator, "UNUSED_SECONDS", 0.0)
    cluster = LayerCluster(tmp_path)
    archives = [docker_archive(a_layer("base"), a_layer(f"code {number}"), name=f"web:{number}") for number in (1, 2)]

    async def until_stored(count: int) -> None:
        while len(list(cluster.node.store.directory.glob("?" * 64))) != count:
            await asyncio.sleep(0.01)

    async def story() -> None:
        async with LiveManager(threads=True).running() as manager, asyncio.timeout(60):
            await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
            replicated: list[str] = []

            async def replicate(digests: Collection[str]) -> None:
                replicated.extend(digests)

            leader: Any = SimpleNamespace(store=cluster.store, replicate=replicate, space=AsyncMock())
            desk = ImagePushHandlers(leader, manager.writer)
            for archive in archives:
                await desk.push(PushImagesRequest(content=cluster.upload(archive)), ANN)
            assert len(set(replicated)) == 5, "two layouts and three layers"

            unused: Any = None
            joined = ContentReplicator(cluster.node, manager.writer, unused, unused, unused, unused)
            running = asyncio.create_task(joined.run())
            await until_stored(5)
            await desk.unpush(UnpushImageRequest(name="web:1"), ANN)
            await until_stored(3)
            running.cancel()

            with monkeypatch.context() as patch:
                patch.setattr(content_replicator, "stored_layout", Mock(side_effect=OSError("too many open files")))
                restarted = ContentReplicator(cluster.node, manager.writer, unused, unused, unused, unused)
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(restarted.run(), 0.2)

            (image,) = manager.view.cluster.images
            assert (image.content, image.size_bytes) == (hashlib.sha256(archives[1]).hexdigest(), len(archives[1]))

    asyncio.run(story())
