"""A node's comparison of two images, when one has yet to be downloaded."""

import asyncio

import pytest

from stackd.agent.volumes.changed_files import ImageComparer
from stackd.api.agent.data_paths import IMAGE_SECONDS, ChangedFilesReport, ChangedFilesRequest, ImageSettingsRequest
from stackd.spec.stack import ContainerSpec
from tests.support.simulator.loop import run

REQUEST = ChangedFilesRequest(
    old=ImageSettingsRequest(container=ContainerSpec(image="site:1"), node_id="n"),
    new=ImageSettingsRequest(container=ContainerSpec(image="site:2"), node_id="n", may_fetch=True),
    path="/www",
    covered=("/www/uploads",),
)


class SlowImages:
    def __init__(self, old_files):
        self.files = {"site:1": old_files}

    async def find_files(self, container, _node_id, _path):
        return self.files.get(container.image)

    async def prefetch(self, container):
        await asyncio.sleep(1.5 * IMAGE_SECONDS)
        self.files[container.image] = {"/www/index.html": "2", "/www/uploads/sample": "2"}


@pytest.mark.parametrize(("old_files", "is_pending"), [({"/www/index.html": "1"}, True), ({}, False)])
def test_slow_download_holds_a_release_only_if_the_old_image_has_files_there(old_files, is_pending):
    async def main():
        comparer = ImageComparer(SlowImages(old_files))
        assert await comparer.answer(REQUEST) == ChangedFilesReport(is_pending=is_pending)
        assert await comparer.answer(REQUEST) == ChangedFilesReport(first="/www/index.html", count=1)

    run(main())
