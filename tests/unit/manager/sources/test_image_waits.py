"""A commit waits for an image that its registry doesn't have yet. Each `sync` uses a new runner, as a new leader would."""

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
        assert (image(manager), len(manager.view.revisions)) == ("app:1", 1)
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
