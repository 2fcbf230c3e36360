"""A commit asks before it splits a writable folder between stacks, or mounts a database's file. Harmless twins don't."""

import json
from contextlib import nullcontext
from unittest.mock import patch

import pytest

from stackd.base.errors import StackdError
from tests.support.builders.live_manager import play
from tests.support.builders.planned_source import PlannedSource

FILES = {"inbox/a": "1", "inbox/new/a": "1", "shop/app.db": "1", "shop/a.conf": "1", "shop/b.conf": "1"}


def stack(*mounts, image="app:1", **top):
    return json.dumps({"services": {"web": {"image": image, "volumes": mounts}}, **top})


async def started(manager, files):
    source = await PlannedSource(manager).add()
    await source.push(FILES | files)
    return source


@pytest.mark.parametrize(
    ("first", "second", "stops"),
    [
        ("../inbox:/in", "../inbox:/in", True),
        ("../inbox:/in", "../inbox:/in:ro", True),
        ("../inbox:/in:ro", "../inbox:/in", True),
        ("../inbox:/in", "../inbox/new:/in", True),
        ("../inbox:/in:ro", "../inbox/new:/in", True),
        ("../inbox:/in:ro", "../inbox:/in:ro", False),
        ("./data:/in", "./data:/in", False),
        ("./data:/in", "..:/repository:ro", False),
    ],
)
def test_second_stack_on_a_folder_waits_only_if_one_of_them_writes(first, second, stops):
    async def story(manager):
        source = await started(manager, {"shop/compose.yaml": stack(first)})
        with pytest.raises(StackdError, match="would get its own copy") if stops else nullcontext():
            await source.push({"blog/compose.yaml": stack(second)})
        assert source.images().keys() == ({"shop"} if stops else {"shop", "blog"})

    play(story)


def test_offered_volume_is_the_writers_and_settles_the_question():
    async def story(manager):
        source = await started(manager, {"shop/compose.yaml": stack("../inbox:/in")})
        with pytest.raises(StackdError):
            await source.push({"blog/compose.yaml": stack("../inbox:/in")})
        assert "volumes: {shared: {name: shop_parent-inbox}}" in repr(manager.view.source_statuses["main"])
        await source.push({"blog/compose.yaml": stack("shared:/in", volumes={"shared": {"name": "shop_parent-inbox"}})})
        assert source.images().keys() == {"shop", "blog"}

    play(story)


def test_split_that_is_deployed_already_stops_no_change():
    def both(image):
        return {f"{name}/compose.yaml": stack("../inbox:/in", image=image) for name in ("shop", "blog")}

    async def story(manager):
        with patch("stackd.manager.sources.deciding.hazard_stops.split_folder_hazards", return_value={}):
            source = await started(manager, both("app:1"))
        await source.push(both("app:2"))
        assert source.images() == {"shop": "app:2", "blog": "app:2"}

    play(story)


@pytest.mark.parametrize(
    ("mount", "stops"), [("./app.db:/app.db", True), ("./app.db:/app.db:ro", False), ("./a.conf:/a.conf", False)]
)
def test_only_a_writable_file_of_a_database_waits(mount, stops):
    async def story(manager):
        source = await PlannedSource(manager).add()
        with pytest.raises(StackdError, match="every write to it would fail") if stops else nullcontext():
            await source.push(FILES | {"shop/compose.yaml": stack(mount)})
        assert bool(source.images()) != stops

    play(story)


def test_database_file_that_is_deployed_already_stops_no_change_of_other_mounts():
    async def story(manager):
        with patch("stackd.spec.resolve.git_mounts.is_database_file", return_value=False):
            source = await started(manager, {"shop/compose.yaml": stack("./app.db:/app.db", "./a.conf:/a.conf")})
        await source.push({"shop/compose.yaml": stack("./app.db:/app.db", "./b.conf:/b.conf", image="app:2")})
        assert source.images() == {"shop": "app:2"}

    play(story)
