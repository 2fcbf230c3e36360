"""A commit waits for an image that its registry doesn't have yet. Each `sync` uses a new watcher, as a new leader would."""

from __future__ import annotations

import asyncio

import pytest

from stackd.api.control.service import STATUS
from stackd.api.control.sources import APPROVE_SOURCE, ApproveSourceRequest
from stackd.api.rpc.method import Empty
from stackd.base.errors import StackdError
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.planned_source import PlannedSource, app


def image(manager):
    return manager.view.specs[manager.service().spec].spec.container.image


async def with_missing_image(manager):
    source = await PlannedSource(manager).add()
    await source.push({"shop.yaml": app()})
    manager.registry_errors["app:2"] = "missing"
    return source


@pytest.mark.parametrize("end", ["arrival", "deadline", "approval"])
def test_old_release_is_untouched_until_the_wait_ends(end):
    async def story(manager):
        source = await with_missing_image(manager)
        await source.push({"shop.yaml": app("app:2")})
        await asyncio.sleep(400)
        await source.push({"README.md": "a later commit doesn't extend the deadline"})
        status = await manager.calls.call(STATUS, Empty(), ANN)
        assert (image(manager), len(manager.view.releases)) == ("app:1", 1)
        assert [one.image for one in status.sources[0].waits] == ["app:2"]
        if end == "arrival":
            manager.registry_errors.clear()
        elif end == "deadline":
            await asyncio.sleep(201)
        else:
            await manager.calls.call(
                APPROVE_SOURCE, ApproveSourceRequest(name="main", commit=status.sources[0].seen, at_once=True), ANN
            )
        await source.sync()
        assert (image(manager), manager.view.source_statuses["main"].waits) == ("app:2", ())
        await source.push({"shop.yaml": app("app:2", "hostname: a")})
        assert manager.view.source_statuses["main"].waits == ()

    play(story)


def test_commit_that_would_be_refused_says_so_at_once():
    async def story(manager):
        source = await with_missing_image(manager)
        with pytest.raises(StackdError, match="nowhere"):
            await source.push({"shop.yaml": app("app:2", "secrets: [nowhere]") + "secrets: {nowhere: {external: true}}"})

    play(story)


def test_late_image_holds_only_its_own_stack_with_skip_stack():
    async def story(manager):
        source = await with_missing_image(manager)
        await source.push({".stackd.yaml": "on_error: skip-stack", "shop.yaml": app("app:2"), "blog.yaml": app("blog:1")})
        await source.push({"blog.yaml": app("blog:2")})
        assert source.images() == {"shop": "app:1", "blog": "blog:2"}
        await asyncio.sleep(400)
        manager.registry_errors["blog:3"] = "missing"
        await source.push({"blog.yaml": app("blog:3")})
        await asyncio.sleep(201)
        await source.sync()
        assert source.images() == {"shop": "app:2", "blog": "blog:2"}

    play(story)


def test_stack_that_needs_the_new_network_of_a_stack_with_a_late_image_waits_too():
    async def story(manager):
        source = await with_missing_image(manager)
        shop = app("app:2", "networks: [api]") + "networks: {api: {}}"
        blog = app("blog:1", "networks: [shop_api]") + "networks: {shop_api: {external: true}}"
        await source.push({".stackd.yaml": "on_error: skip-stack", "shop.yaml": shop, "blog.yaml": blog})
        assert source.images() == {"shop": "app:1"}
        manager.registry_errors.clear()
        await source.sync()
        assert source.images() == {"shop": "app:2", "blog": "blog:1"}

    play(story)
