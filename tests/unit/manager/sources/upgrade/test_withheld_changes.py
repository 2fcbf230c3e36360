"""What the previous release has refused or skipped isn't deployed by the upgrade, although the new one would accept it."""

from __future__ import annotations

import pytest

from stackd.engine.admit.inputs import CreateNetwork
from stackd.spec.stack import NetworkSpec
from tests.support.builders.live_manager import ANN
from tests.support.builders.planned_source import app
from tests.unit.manager.sources.upgrade.upgraded_source import SHOP, before_upgrade

NEEDS_NETWORK = app("blog:2", "networks: [edge]") + "networks: {edge: {external: true}}\n"


async def refuse(source, **stacks):
    """Have the previous release refuse a change of `blog`, and then remove the cause, as a relaxed check would."""
    with source.previous_release():
        await source.change(blog=NEEDS_NETWORK, **stacks)
    assert source.error.message
    await source.manager.writer.execute(CreateNetwork(spec=NetworkSpec(name="edge"), principal=ANN.principal))


@pytest.mark.parametrize("has_history", [True, False])
@pytest.mark.parametrize("commit_comes_first", [True, False])
def test_skipped_stack_stays_through_a_commit_to_another_stack_until_it_is_reread(has_history, commit_comes_first):
    async def story(source):
        await refuse(source)
        tasks = source.tasks()
        if commit_comes_first:
            source.commit({"wiki.yaml": app("wiki:2")})
        await source.finish_upgrade()
        await source.change(wiki=app("wiki:2"))
        await source.sync_by_hand()
        assert source.replaced_since(tasks) == {"wiki_web"}
        assert "`stackd sync main --reread --stack blog`" in source.error.message
        await source.reread("blog")
        assert (source.images()["blog"], source.error.message) == ("blog:2", "")

    before_upgrade(story, has_history=has_history)


def test_skipped_stack_is_deployed_by_its_own_next_change():
    async def story(source):
        await refuse(source)
        await source.finish_upgrade()
        await source.change(blog=NEEDS_NETWORK.replace("blog:2", "blog:3"))
        assert (source.images()["blog"], source.error.message) == ("blog:3", "")

    before_upgrade(story)


def test_changes_and_removals_of_a_refused_commit_go_on_together_with_its_correction():
    async def story(source):
        with source.previous_release():
            source.commit({".stackd.yaml": "on_error: stop"})
            await source.change(blog="services: {web: {imag: x}}", shop=SHOP % 2, wiki=None)
        tasks = source.tasks()
        await source.finish_upgrade()
        assert source.tasks() == tasks
        await source.change(blog=app("blog:2"))
        assert source.replaced_since(tasks) == {"blog_web", "shop_web", "wiki_web"}

    before_upgrade(story)


@pytest.mark.parametrize("correction", [{"blog": app("blog:3")}, None])
def test_commit_that_stopped_at_an_error_isnt_deployed_in_part_now_that_broken_stacks_are_skipped(correction):
    async def story(source):
        source.stops_at_errors = True
        with source.previous_release():
            await source.change(blog="services: {web: {imag: x}}", shop=SHOP % 2, wiki=None)
        source.stops_at_errors = False
        tasks, releases = source.tasks(), source.releases()
        await source.finish_upgrade()
        assert (source.tasks(), source.error.code) == (tasks, "source.upgrade.withheld")
        assert "imag" in source.error.message
        await source.change(news=app("news:1"))
        assert source.releases() == releases | {"news": 1}
        await (source.change(**correction) if correction else source.reread())
        assert source.replaced_since(tasks) - {"blog_web"} == {"news_web", "shop_web", "wiki_web"}
        assert source.images()["blog"] == ("blog:3" if correction else "blog:1")

    before_upgrade(story)


def test_with_on_error_stop_the_next_commit_is_deployed_whole():
    async def story(source):
        await refuse(source, shop=SHOP % 2)
        tasks = source.tasks()
        await source.finish_upgrade()
        assert (source.tasks(), source.error.code) == (tasks, "source.upgrade.withheld")
        await source.change(wiki=app("wiki:2"))
        assert source.replaced_since(tasks) == {"blog_web", "shop_web", "wiki_web"}

    before_upgrade(story, "on_error: stop")
