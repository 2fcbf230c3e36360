"""Images that exist only in a node's Docker Engine, and that a release has recorded."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

import pytest

from stackd.api.agent.images import LocalImagesRequest
from stackd.images.reference import kept_name
from tests.support.builders.docker import a_context
from tests.support.images.archives import tar_of

if TYPE_CHECKING:
    from tests.integration.docker.conftest import DockerHarness

pytestmark = pytest.mark.needs("root", "docker")

TAG = "built/here:latest"


def test_recorded_image_outlives_its_tag_until_no_release_needs_it(bench: DockerHarness, run: Callable[..., None]) -> None:
    dockerd = bench.dockerd
    node_id = a_context().assignment.node_id

    def build(version: bytes) -> str:
        dockerd.import_image(TAG, tar_of({"version": version}))
        return str(dockerd.inspect(TAG)["Id"])

    async def scenario() -> None:
        async with bench.executor() as executor:

            async def image_of_task(local_ids: dict[str, str]) -> str:
                controller = executor.controller(a_context(image=TAG, command=("/x",), local_ids=tuple(local_ids.items())))
                image = dockerd.inspect((await controller.prepare()).container_id)["Image"]
                await controller.remove()
                return str(image)

            old = build(b"1")
            report = await executor.images.find_local(LocalImagesRequest(tags=(TAG, "absent:1")))
            assert [(image.tag, image.id) for image in report.images] == [(TAG, old)]
            assert await image_of_task({node_id: old}) == old
            unused = build(b"2")
            executor.images.collector.retained = {kept_name(old), kept_name(unused)}
            await executor.images.collector.collect(0)
            new = build(b"3")
            dockerd.docker("image", "prune", "--force")
            assert await image_of_task({node_id: old}) == old
            assert await image_of_task({node_id: unused}) == unused
            assert await image_of_task({"another node": old}) == new
            executor.images.collector.retained = set()
            await executor.images.collector.collect(0)
            left = dockerd.docker("images", "--quiet", "--no-trunc").split()
            assert [image for image in (old, unused, new) if image in left] == [new]
            assert await image_of_task({node_id: old}) == new, "the tag stands in for an image that is gone"

    run(scenario)
