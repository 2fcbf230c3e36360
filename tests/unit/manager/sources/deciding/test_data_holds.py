"""A change that would leave data behind holds only the stacks that go with it."""

from __future__ import annotations

import asyncio

import pytest

from stackd.base.errors import StackdError
from stackd.engine.state.sources.reasons import waiting_removals
from tests.support.builders.gated_source import database, with_source
from tests.support.builders.planned_source import app
from tests.unit.manager.sources.promotion.stack_promotion_support import PASSED, with_teams

pytestmark = pytest.mark.slow

TOGETHER = "revert_group: all\n"


def updated(source):
    return sorted(stack for stack, image in source.images().items() if image != "v1")


def held(source):
    return [file.stack for file in source.status.skipped if file.stack]


@pytest.mark.parametrize("fix", ["abandon", "commit"])
@pytest.mark.parametrize(("settings", "waiting"), [(TOGETHER, ["db", "shop"]), ("", ["db"])], ids=["all", "alone"])
def test_a_hold_covers_its_group_and_no_later_commit(settings, waiting, fix):
    async def story(source):
        await source.change(db=database("files", "v2"), shop=app("v2"))
        assert held(source) == waiting
        assert "--abandon-volume db_data" in source.error.message
        assert source.error.code == "volume.orphaned"
        source.restart()
        await source.change(blog=app("v2"))
        await source.poll()
        assert (updated(source), held(source)) == (sorted({"blog", "shop"} - set(waiting)), waiting)
        if fix == "abandon":
            await source.poll(abandoned=("db_data",))
        else:
            await source.change(db=database("data", "v2"))
        assert (updated(source), source.error.message, source.status.progress.pending) == (["blog", "db", "shop"], "", ())

    with_source(story, settings=settings)


def test_the_whole_source_waits_if_errors_stop_it():
    async def story(source):
        await source.change(db=database("files", "v2"))
        await source.change(blog=app("v2"))
        assert (updated(source), source.error.code) == ([], "volume.orphaned")

    with_source(story, settings="on_error: stop")


def test_a_push_that_changes_a_held_stack_joins_its_group():
    async def story(source):
        await source.change(db=database("files", "v2"), shop=app("v2"))
        await source.change(shop=app("v3"), blog=app("v2"))
        assert (updated(source), held(source)) == ([], ["blog", "db", "shop"])

    with_source(story, settings=TOGETHER)


def test_two_holds_are_decided_separately():
    async def story(source):
        await source.change(db=database("files", "v2"))
        await source.change(wiki=database("texts", "v2"))
        await source.poll(abandoned=("wiki_pages",))
        assert (updated(source), held(source)) == (["wiki"], ["db"])

    with_source(story, settings=TOGETHER)


@pytest.mark.parametrize("settings", [TOGETHER, ""], ids=["all", "alone"])
def test_a_renamed_stack_keeps_running_while_others_come_and_go(settings):
    async def story(source):
        await source.change(db=None, store=database("data"))
        await source.change(news=app("v1"))
        await source.change(blog=None)
        assert (sorted(source.images()), held(source)) == (["db", "news", "shop", "wiki"], ["db", "store"])
        await source.poll(abandoned=("db_data",))
        assert (sorted(source.images()), source.error.message) == (["news", "shop", "store", "wiki"], "")

    with_source(story, settings=settings)


def test_a_stack_that_needs_a_held_one_is_skipped_without_the_rest():
    async def story(source):
        db = database("files", "v2").replace("volumes: [", "networks: [back], volumes: [") + "networks: {back: {name: back}}"
        shop = app("v2", "networks: [back]") + "networks: {back: {external: true}}"
        await source.change(db=db, shop=shop, blog=app("v2"))
        assert (updated(source), sorted(held(source))) == (["blog"], ["db", "shop"])

    with_source(story)


def test_a_volume_that_a_removed_stack_still_uses_holds_only_its_new_user():
    def named(image):
        return app(image, "volumes: ['data:/data']") + "volumes: {data: {name: db_data}}"

    async def story(source):
        await source.change(db=None, store=named("v1"))
        await source.change(blog=app("v2"))
        assert (updated(source), held(source), waiting_removals(source.status)) == (["blog"], ["store"], ("db",))
        await source.poll(approve_prune=True)
        assert sorted(source.images()) == ["blog", "shop", "store", "wiki"]

    with_source(story, settings=TOGETHER + "prune: manual")


def test_an_approval_outlasts_the_hold():
    async def story(source):
        await source.change(TOGETHER + "stacks: {db: {approval: manual}}", db=database("files", "v2"))
        await source.approve()
        await source.poll()
        await source.change(blog=app("v2"))
        assert (updated(source), held(source)) == (["blog"], ["db"])
        await source.poll(abandoned=("db_data",))
        assert updated(source) == ["blog", "db"]

    with_source(story, settings=TOGETHER)


def test_only_the_plan_of_the_commit_that_causes_the_hold_is_refused():
    async def story(source):
        source.commit({"db.yaml": database("files", "v2")})
        assert "would be left behind" in (await source.plan()).refused
        await source.poll()
        source.commit({"blog.yaml": app("v2")})
        plan = await source.plan()
        assert (plan.refused, plan.skipped, plan.changes) == ("", ("db",), True)

    with_source(story, settings=TOGETHER)


@pytest.mark.parametrize(("settings", "readme"), [(TOGETHER, 1), ("revert_group: alone\n", 0)], ids=["all", "alone"])
@pytest.mark.parametrize("gate", ["", "stacks: {shop: {approval: manual}}"], ids=["open", "approval"])
def test_the_held_commit_fails_and_later_ones_succeed(tell, settings, readme, gate):
    async def story(team):
        await team.push(shop=database("data", "app:1"))
        await team.push(**{".stackd": settings + gate})
        renaming = await team.commit(shop=database("files", "app:1"))
        await team.wait(renaming, 3 if gate else 1)
        await team.wait(await team.commit(blog=app("app:2")), 0)
        assert "--abandon-volume shop_data" in await team.wait(renaming, 1)
        assert "hint: keep the data, or do without it" in await team.run("status")
        await team.wait(await team.commit(), 3 if gate and readme else readme)

    tell(story, settings)


def test_a_hold_on_staging_keeps_only_its_stack_from_production():
    async def story(teams):
        async def push(files=None, **images):
            with pytest.raises(StackdError, match="left behind"):
                await teams.push(files, **images)

        await teams.push({"shop.yaml": database("data")})
        await teams.released()
        await push({"shop.yaml": database("files", "v2")})
        await push(blog="v2")
        await asyncio.sleep(PASSED)
        assert updated(teams.production) == ["blog"]
        await teams.push({"shop.yaml": database("data", "v3")})
        assert await teams.released() == {"blog": "v2", "shop": "v3"}

    with_teams(story)
