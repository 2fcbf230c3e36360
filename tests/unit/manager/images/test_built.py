"""Tests of how the archive of a build gets its name."""

from __future__ import annotations

import asyncio
import json
from types import SimpleNamespace

import pytest

from stackd.base.errors import StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.content.store import ContentStore
from stackd.engine.admit.inputs import PutSource, RaiseLevel, ReportBuilds
from stackd.engine.state.model import Source
from stackd.engine.state.model.builds import Build
from stackd.engine.state.values import SYSTEM, SourceKind
from stackd.manager.images.built import record_image
from stackd.spec.builds.recipe import BuildRecipe
from tests.support.builders.live_manager import ANN, LiveManager
from tests.support.images.archives import an_archive, image_config, tar_of

LAYER = tar_of({"code": b"1"})
RECIPE = BuildRecipe(context="", dockerfile="Dockerfile", platform="linux/amd64")
BUILD = Build(source="main", stack="my_shop", inputs="1", commit="abc", services=("web",), recipe=RECIPE)


def saved(layer=LAYER, names=None, machine="amd64", created="today", **settings):
    """Return what `docker save IMAGE_ID` writes."""
    config = json.dumps(image_config([layer], settings, machine) | {"created": created}).encode()
    listing = [{"Config": "config.json", "RepoTags": names, "Layers": ["layer.tar"]}]
    return tar_of({"layer.tar": layer, "config.json": config, "manifest.json": json.dumps(listing).encode()})


def record_all(tmp_path, *archives):
    """Record each archive as a rebuild. Return the names that they got, and the cluster's images."""
    store = ContentStore(tmp_path)

    async def have(_digests):
        """Do nothing, because there is one manager."""

    async def story():
        async with LiveManager(threads=True).running() as manager:
            await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
            await manager.submit(PutSource(source=Source(name="main", kind=SourceKind.GIT, location="x"), principal=SYSTEM))
            await manager.submit(ReportBuilds(source="main", builds=(BUILD,)))
            contents = SimpleNamespace(store=store, replicate=have, ensure_local=have)
            results = []
            for archive in archives:
                digest = store.add(lambda file, archive=archive: file.write(archive)).digest
                try:
                    results.append(
                        await record_image(manager.writer, contents, BUILD.key, digest, ANN.principal, replaces=True)
                    )
                except StackdError as error:
                    results.append(error.code)
            return results, manager.view.cluster.images

    return asyncio.run(story())


def test_the_name_depends_on_layers_and_settings_and_the_first_archive_keeps_it(tmp_path):
    later = saved(created="tomorrow", Image="sha256:parent")
    names, images = record_all(tmp_path, saved(), later, saved(Cmd=["other"]), saved(tar_of({"code": b"2"})))
    assert names[0] == names[1]
    assert names[0].startswith("stackd.internal/my-shop:")
    assert [image.name for image in images] == names[1:]
    assert images[0].content == ContentStore(tmp_path).add(lambda file: file.write(saved())).digest


@pytest.mark.parametrize(
    ("archive", "code"),
    [
        (saved(names=["nginx:latest"]), "image.archive.bad"),
        (an_archive(LAYER), "image.archive.bad"),
        (b"no archive", "image.archive.bad"),
        (saved(machine="arm64"), "image.platform"),
    ],
    ids=["named", "two images", "garbage", "other platform"],
)
def test_an_archive_that_is_not_one_unnamed_image_of_the_platform_is_refused(tmp_path, archive, code):
    assert record_all(tmp_path, archive) == ([code], ())
