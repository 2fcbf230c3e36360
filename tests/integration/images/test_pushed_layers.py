"""A node without Docker fetches only the layers of a pushed image that it lacks."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from stackd.agent.executor.process.images import ProcessImages
from stackd.spec.stack import ContainerSpec
from tests.support.images.archives import an_archive, docker_archive
from tests.support.images.layered import LAYER_BYTES, LayerCluster, a_layer

pytestmark = pytest.mark.needs("root")


@pytest.mark.parametrize(("case", "fetched"), [("shared", 1), ("removed meanwhile", 2), ("no manifest.json", 2)])
def test_second_image_is_complete(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, case: str, fetched: int) -> None:
    cluster = LayerCluster(tmp_path)
    images = ProcessImages(tmp_path)
    form = an_archive if case == "no manifest.json" else docker_archive
    images.pushed.connect(cluster.node, lambda: False)
    images.pushed.apply(
        tuple(cluster.push(f"app:{tag}", form(a_layer("base"), a_layer(tag), name=f"app:{tag}")) for tag in "ab")
    )

    async def scenario() -> None:
        await images.get(ContainerSpec(image="app:a"))
        if case == "removed meanwhile":
            monkeypatch.setattr(images.store, "list_layers", images.store.list_layers().copy)
            images.store.remove("app:a")
        cluster.served = 0
        image = await images.get(ContainerSpec(image="app:b"))
        assert [os.listdir(layer) for layer in images.store.layer_dirs(image)] == [["b"], ["base"]]

    asyncio.run(scenario())
    assert cluster.served // LAYER_BYTES == fetched
    assert cluster.node.store.is_empty
