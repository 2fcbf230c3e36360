"""If the old version doesn't start after an automatic revert, the one that was working runs again."""

import asyncio

import pytest

from stackd.engine.state.task_state import TaskState
from stackd.manager.notify.pending import statuses_due
from stackd.manager.notify.topics import topics_of
from stackd.manager.views.releases.leftovers import failed_revert_problems
from tests.support.builders.whole_release import JOB, PAUSES, PUBLISHED, images, release, stack

STARTS_FIRST = {"deploy": {"update_config": {"order": "start-first"}, "rollback_config": {"order": "start-first"}}}
AFTER_WEB = {"depends_on": {"web": {"condition": "service_healthy"}}}


def shop(version, worker, web=PUBLISHED):
    return stack(web=(f"web:{version}", web), cache=f"cache:{version}", worker=(worker, AFTER_WEB))


async def install(team, text):
    """Deploy a stack whose `web:1` can't be started again, as after a migration."""
    await team.push(shop=text)
    team.manager.broken.add("web:1")


def serving(team, name="shop_web"):
    view = team.manager.view
    running = (task for task in team.manager.tasks(name) if view.status_of(task.id).state is TaskState.RUNNING)
    return {view.specs[task.spec].spec.container.image: task.id for task in running}


async def begin_revert(team, text):
    await team.commit(shop=text)
    await team.run("sync main")
    await team.manager.until(lambda: team.manager.view.stored_releases("shop")[-1].restores)


@pytest.mark.parametrize("how", ["commit", "sync"])
@pytest.mark.parametrize("settings", ["", "on_failure: revert"], ids=["default", "revert"])
def test_working_version_starts_again_and_every_report_says_so(tell, settings, how):
    async def story(team):
        await install(team, shop(1, "worker:1"))
        error = await release(team, shop(2, "bad"), 6, how)
        assert images(team) == {"web": "web:2", "cache": "cache:1", "worker": "worker:1"}
        assert list(serving(team)) == ["web:2"]
        commit = team.manager.view.stored_releases("shop")[2].label
        for text in (error, await team.run("status"), await team.run(f"history {commit}")):
            assert "the previous version of shop_web didn't work; still on the failed release 3: shop_web" in text
            assert "is back on" not in text
            assert "git revert" not in text
            assert "`stackd rollback shop`" not in text
        assert "rollback to 2, except for web" in await team.run("history shop")
        view = team.manager.view
        (alert,) = topics_of(view, failed_revert_problems(view))
        assert alert.news.effect == "on release 3: shop_web"
        posted = {status.commit: status for status, _ in statuses_due(view, view.sources["main"], (), view.now)}
        assert "except for web" in str(posted[commit])

        await team.push(blog=stack(web="blog:2"))
        assert len(team.manager.view.stored_releases("shop")) == 5
        await release(team, shop(3, "worker:3"), 0)
        assert "didn't work" not in await team.run("status")

    tell(story, settings)


@pytest.mark.parametrize("settings", ["", "on_failure: revert"], ids=["default", "revert"])
def test_task_that_still_serves_is_kept(tell, settings):
    async def story(team):
        await install(team, shop(1, "worker:1", STARTS_FIRST))
        await begin_revert(team, shop(2, "bad", STARTS_FIRST))
        before = serving(team)
        await asyncio.sleep(60)
        assert serving(team) == before != {}
        assert team.manager.view.stored_releases("shop")[-1].has_worked

    tell(story, settings)


def test_next_failed_release_returns_to_what_ran_after_all(tell):
    async def story(team):
        await install(team, shop(1, "worker:1"))
        await release(team, shop(2, "bad"), 6)
        assert "didn't work" not in await release(team, shop(3, "bad"), 6)
        assert list(serving(team)) == ["web:2"]

    tell(story)


def test_dependencies_come_back_with_the_version_that_has_used_them(tell):
    async def story(team):
        web = PUBLISHED | {"depends_on": ["cache"]}
        await install(team, shop(1, "worker:1", web=web))
        await release(team, shop(2, "bad", web=web), 6)
        assert images(team) == {"web": "web:2", "cache": "cache:2", "worker": "worker:1"}

    tell(story)


def test_renamed_service_comes_back(tell):
    async def story(team):
        needs_worker = PUBLISHED | {"depends_on": ["worker"]}
        await install(team, stack(web=("web:1", needs_worker), worker="worker:1"))
        await release(team, stack(site=("web:2", PUBLISHED), worker="bad"), 6)
        assert images(team) == {"site": "web:2", "worker": "worker:1"}

    tell(story)


def test_working_version_gets_one_more_release_only(tell):
    async def story(team):
        await install(team, shop(1, "worker:1"))
        await begin_revert(team, shop(2, "bad"))
        team.manager.broken.add("web:2")
        await asyncio.sleep(400)
        assert len(team.manager.view.stored_releases("shop")) == 5
        assert "has failed to return to release 2" in await team.run("status")

    tell(story)


def test_single_failure_of_the_old_version_undoes_no_revert(tell):
    async def story(team):
        await install(team, shop(1, "worker:1", PUBLISHED | PAUSES))
        await begin_revert(team, shop(2, "bad", PUBLISHED | PAUSES))
        await team.manager.until(lambda: team.manager.view.stored_releases("shop")[-1].cause)
        team.manager.broken.remove("web:1")
        await asyncio.sleep(200)
        assert list(serving(team)) == ["web:1"]

    tell(story, "on_failure: revert")


@pytest.mark.parametrize(
    ("command", "delay"),
    [("rollback shop --yes", 60), ("rollback shop --to 2 --yes", 0), ("service rollback shop_web --override", 0)],
    ids=["afterwards", "during the revert", "one service"],
)
def test_rollback_by_a_person_is_never_undone(tell, command, delay):
    async def story(team):
        await install(team, shop(1, "worker:1", PUBLISHED | PAUSES))
        await begin_revert(team, shop(2, "bad", PUBLISHED | PAUSES))
        await asyncio.sleep(delay)
        output = await team.run(command)
        await asyncio.sleep(200)
        assert images(team)["web"] == "web:1", output

    tell(story, "on_failure: revert")


def test_retry_repeats_the_smoke_test_although_every_service_has_the_release(tell):
    async def story(team):
        smoke = ("migration:smoke", JOB | AFTER_WEB | {"x-stackd": {"run": "each-deploy"}})
        await install(team, stack(web="web:1", smoke=smoke))
        team.manager.broken.add("migration:smoke")
        await release(team, stack(web="web:2", smoke=smoke), 6)
        assert list(serving(team)) == ["web:2"]
        team.manager.broken.remove("migration:smoke")
        runs = team.manager.service("shop_smoke").iteration
        await team.run("sync main --stack shop --retry --wait", 0)
        assert team.manager.service("shop_smoke").iteration == runs + 1
        assert "didn't work" not in await team.run("status")

    tell(story)


def test_apply_ends_once_the_working_version_runs_again(tell, tmp_path):
    async def story(team):
        file = tmp_path / "wiki.yaml"
        file.write_text(shop(1, "worker:1"))
        await team.run(f"apply -f {file}", 0)
        team.manager.broken.add("web:1")
        file.write_text(shop(2, "bad"))
        output = await team.run(f"apply -f {file}", 6)
        assert list(serving(team, "wiki_web")) == ["web:2"]
        for text in (output, await team.run("status")):
            assert "still on the failed release 2: wiki_web" in text

    tell(story)
