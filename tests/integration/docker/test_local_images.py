"""Images that exist only in a node's Docker Engine, and that a release has recorded."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from stackd.agent.executor.docker.container import TaskContainer
from stackd.agent.executor.docker.engine.client import DockerApiClient
from stackd.api.agent.images import LocalImagesRequest
from stackd.images.reference import kept_name
from stackd.spec.stack import Mount, MountType
from tests.support.builders.docker import IMAGE, a_context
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


def test_further_task_costs_one_inspection_of_its_image_and_none_for_its_volumes(
    bench: DockerHarness, run: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    local_ids = ((a_context().assignment.node_id, bench.dockerd.inspect(IMAGE)["Id"]),)
    context = a_context(command=("sleep", "60"), local_ids=local_ids, mounts=(Mount(type=MountType.VOLUME, target="/data"),))
    requests: list[str] = []
    send = DockerApiClient.send

    def record(client: DockerApiClient, request: Any, **options: Any) -> Any:
        requests.append(request.path_url)
        return send(client, request, **options)

    async def scenario() -> None:
        async with bench.executor() as executor:
            await executor.images.with_recorded_image(context.spec.container, local_ids[0][0], "")
            controller = executor.controller(context)
            await controller.prepare()
            container_id = (await controller.start()).container_id
            monkeypatch.setattr(DockerApiClient, "send", record)
            spec = await executor.images.with_recorded_image(context.spec.container, local_ids[0][0], "")
            assert spec.image == IMAGE
            assert len([path for path in requests if "/images/" in path]) == 1
            monkeypatch.setattr(TaskContainer, "find", None)  # Docker's events may cause other inspections
            (mount,) = bench.dockerd.inspect(container_id)["Mounts"]
            assert await controller.unkept_volumes() == {"/data": Path(mount["Source"])}

    run(scenario)
