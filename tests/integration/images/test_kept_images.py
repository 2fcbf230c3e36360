"""Images that exist only in the store of a node without Docker, and that a release has recorded."""

from __future__ import annotations

import asyncio
import io
from pathlib import Path

import pytest

from stackd.agent.executor.process.images import ProcessImages
from stackd.api.agent.images import LocalImagesRequest
from stackd.base.errors import Retry, TaskFault
from stackd.images.archive import load
from stackd.images.model import parse_platform
from stackd.images.reference import kept_name
from stackd.spec.stack import ContainerSpec
from tests.support.images.archives import docker_archive, tar_of

pytestmark = pytest.mark.needs("root")

TAG = "shop/web:latest"


def test_recorded_image_outlives_its_name_until_no_release_needs_it(tmp_path: Path) -> None:
    images = ProcessImages(tmp_path)

    def load_version(version: bytes) -> None:
        archive = io.BufferedReader(io.BytesIO(docker_archive(tar_of({"version": version}), name=TAG)))
        load(images.store, archive, parse_platform("linux/amd64", "x86_64"), "", lambda _: None)

    async def version_on(node_id: str, recorded: str) -> bytes:
        image = await images.get(ContainerSpec(image=TAG, local_ids=(("node1", recorded),)), node_id)
        return Path(images.store.layer_dirs(image)[0], "version").read_bytes()

    async def scenario() -> None:
        load_version(b"1")
        (old,) = (await images.find_local(LocalImagesRequest(tags=(TAG, "absent:1")))).images
        assert not old.is_pulled
        images.collector.retained = {kept_name(old.id)}
        await images.collector.collect(0)
        load_version(b"2")
        images.store.prune()
        assert await version_on("node1", old.id) == b"1"
        assert await version_on("node2", old.id) == b"2"
        images.collector.retained = set()
        await images.collector.collect(0)
        assert len(list((tmp_path / "images/layers").iterdir())) == 1
        assert await version_on("node1", old.id) == b"2", "the tag stands in for an image that is gone"
        with pytest.raises(TaskFault, match="run `stackd service update`") as fault:
            await images.get(ContainerSpec(image=TAG, local_ids=(("node1", old.id),)), "node1", "stackd service update")
        assert fault.value.retry is Retry.LATER

    asyncio.run(scenario())
