"""An upgrade alone changes no stack, and a default alone replaces no task and reruns no job."""

from __future__ import annotations

import pytest

from stackd.engine.admit.inputs import FreeStacks, ScaleService
from tests.support.builders.live_manager import ANN
from tests.support.builders.planned_source import app
from tests.unit.manager.sources.upgrade.upgraded_source import SHOP, before_upgrade

with_and_without_history = pytest.mark.parametrize("has_history", [True, False])


@with_and_without_history
def test_neither_the_upgrade_nor_a_sync_nor_a_commit_to_another_stack_changes_a_stack(has_history):
    async def story(source):
        tasks, releases = source.tasks(), source.releases()
        await source.poll()
        await source.finish_upgrade()
        await source.sync_by_hand()
        assert (source.tasks(), source.releases(), source.error.message) == (tasks, releases, "")
        await source.change(blog=app("blog:2"))
        assert source.replaced_since(tasks) == {"blog_web"}
        assert source.releases() == releases | {"blog": 2}
        assert source.has_defaults("blog_web")
        assert not source.has_defaults("shop_web")

    before_upgrade(story, has_history=has_history)


@with_and_without_history
def test_commit_that_arrives_before_the_first_poll_changes_only_its_own_stack(has_history):
    async def story(source):
        with source.previous_release():
            await source.change(wiki=app("wiki:2"))
            await source.roll_back("wiki")
        tasks, releases = source.tasks(), source.releases()
        source.commit({"blog.yaml": app("blog:2")})
        await source.finish_upgrade()
        assert source.replaced_since(tasks) == {"blog_web"}
        assert source.releases() == releases | {"blog": 2}

    before_upgrade(story, has_history=has_history)


def test_next_change_brings_the_settings_to_the_whole_stack_and_replaces_only_the_changed_service():
    async def story(source):
        await source.finish_upgrade()
        tasks = source.tasks()
        await source.change(shop=SHOP % 2)
        assert source.replaced_since(tasks) == {"shop_web"}
        assert all(map(source.has_defaults, ("shop_web", "shop_db", "shop_migrate")))
        assert (source.spec("shop_web").executor, source.spec("shop_db").executor) == ("container", "")
        await source.change(shop=SHOP % 1)
        assert source.has_defaults("shop_web"), "the old files don't bring the old reading back"
        assert source.replaced_since(tasks) == {"shop_web"}

    before_upgrade(story)


def test_reread_gives_the_defaults_to_the_named_stacks_and_replaces_nothing():
    async def story(source):
        smoke = "  smoke: {image: 'web:1', deploy: {mode: replicated-job}, x-stackd: {run: each-deploy}}\nvolumes:"
        with source.previous_release():
            await source.change(shop=(SHOP % 1).replace("\nvolumes:", "\n" + smoke))
        await source.finish_upgrade()
        tasks = source.tasks()
        assert "shop_smoke" in tasks
        await source.reread("shop")
        assert source.has_defaults("shop_web")
        assert not source.has_defaults("blog_web")
        await source.reread()
        assert source.has_defaults("blog_web")
        assert source.tasks() == tasks

    before_upgrade(story)


def test_plan_names_the_gains_and_shows_them_as_changes_with_reread():
    async def story(source):
        await source.finish_upgrade()
        plan = await source.planned()
        assert not plan.changes
        (note,) = (warning.message for warning in plan.warnings if warning.message.startswith("shop gets new defaults"))
        assert "deploy.update_config.order" in note
        reread = await source.planned(rereads=True)
        assert reread.changes
        assert [service.name for service in reread.services if service.created] == []
        assert not source.has_defaults("shop_web")

    before_upgrade(story)


@pytest.mark.parametrize("is_rolled_back_before", [True, False])
def test_rolled_back_release_stays_out_until_it_is_retried(is_rolled_back_before):
    async def story(source):
        with source.previous_release():
            await source.change(blog=app("blog:2"))
            if is_rolled_back_before:
                await source.roll_back("blog")
        await source.finish_upgrade()
        if not is_rolled_back_before:
            await source.roll_back("blog")
        await source.change(wiki=app("wiki:2"))
        await source.reread()
        assert (source.images()["blog"], source.error.message) == ("blog:1", "")
        await source.manager.writer.execute(FreeStacks(source="main", stacks=("blog",), principal=ANN.principal))
        await source.poll()
        assert source.images()["blog"] == "blog:2"

    before_upgrade(story)


def test_change_by_hand_survives_other_commits_and_is_undone_by_a_sync_without_a_new_task():
    async def story(source):
        await source.finish_upgrade()
        tasks = source.tasks()
        await source.manager.writer.execute(ScaleService(name="wiki_web", replicas=2, principal=ANN.principal, override=True))
        await source.change(blog=app("blog:2"))
        assert source.manager.service("wiki_web").settings.replicas == 2
        await source.sync_by_hand()
        assert source.manager.service("wiki_web").settings.replicas == 1
        assert source.tasks()["wiki_web"] == tasks["wiki_web"]

    before_upgrade(story)


def test_change_that_waits_for_approval_keeps_waiting_and_no_other_stack_asks_for_one():
    async def story(source):
        with source.previous_release():
            await source.change(shop=SHOP % 2)
        tasks = source.tasks()
        await source.finish_upgrade()
        assert (source.waits(), source.tasks()) == ({"shop": "approval"}, tasks)
        await source.approve()
        await source.poll()
        assert source.replaced_since(tasks) == {"shop_web"}

    before_upgrade(story, "approval: manual")


def test_commit_that_waits_as_a_whole_changes_only_its_own_stack_once_it_is_approved():
    async def story(source):
        with source.previous_release():
            await source.change(blog=app("blog:2"))
        releases = source.releases()
        await source.finish_upgrade()
        assert source.releases() == releases
        await source.approve()
        await source.poll()
        assert (source.releases(), source.error.message) == (releases | {"blog": 2}, "")

    before_upgrade(story, needs_approval=True)


@pytest.mark.parametrize(
    ("before", "after", "field"),
    [
        ("", "x-stackd: {executor: container}", "executor"),
        ("x-stackd: {executor: docker}", "", "executor"),
        ("", "deploy: {replicas: 2}", "unhealthy"),
    ],
)
def test_task_field_that_a_change_of_the_file_asks_for_arrives_at_once(before, after, field):
    def wiki(more):
        return app("wiki:1", f"volumes: ['pages:/data'], {more}") + "volumes: {pages: {}}\n"

    async def story(source):
        with source.previous_release():
            await source.change(wiki=wiki(before))
        await source.finish_upgrade()
        earlier = getattr(source.spec("wiki_web"), field)
        await source.change(wiki=wiki(after))
        assert getattr(source.spec("wiki_web"), field) not in ("", earlier)

    before_upgrade(story)
