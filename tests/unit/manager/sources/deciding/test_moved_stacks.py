"""A commit moves a stack from the directory of one source to that of another."""

from __future__ import annotations

import pytest

from stackd.base.errors import StackdError
from tests.support.builders.live_manager import play
from tests.support.builders.planned_source import PlannedSource, app

SHOP = app(more="volumes: ['data:/data'], x-stackd: {executor: container}") + "volumes: {data: {}}"
OTHER = app(more="x-stackd: {executor: container}")


async def moved(manager, location):
    """Deploy `apps/shop.yaml`, and commit its move to the source `tools`."""
    old = await PlannedSource(manager, "apps").add("https://git.example.org/ops.git", path="apps", allowed=())
    new = await PlannedSource(manager, "tools").add(location, path="tools", allowed=())
    await old.push({"apps/shop.yaml": SHOP, "apps/blog.yaml": OTHER})
    old.commit({"apps/shop.yaml": None, "tools/shop.yaml": SHOP})
    new.commit(old.files)
    return old, new


def test_moved_stack_keeps_its_tasks_until_and_after_its_adoption():
    async def story(manager):
        old, new = await moved(manager, "git@git.example.org:ops")
        tasks = manager.tasks("shop_web")
        assert "stackd sync tools --adopt" in (await old.plan()).warnings[0].hint
        await old.sync(approve_prune=True)
        assert "stackd sync tools --adopt" in manager.view.source_statuses["apps"].warnings[0]
        with pytest.raises(StackdError, match='belongs to source "apps"'):
            await new.sync()
        await new.sync(adopt=True)
        await old.push({})
        assert (list(new.images()), manager.tasks("shop_web")) == (["shop"], tasks)
        assert not manager.view.source_statuses["apps"].warnings

    play(story)


def test_stack_that_moves_to_another_repository_is_removed_and_only_an_admin_adopts_its_volume():
    async def story(manager):
        old, new = await moved(manager, "https://git.example.org/other.git")
        await old.push({})
        assert "shop" not in manager.view.stacks
        with pytest.raises(StackdError, match="a removed service"):
            await new.sync(adopt=True)
        await new.sync(adopt=True, takes_volumes=True)
        assert list(new.images()) == ["shop"]

    play(story)
