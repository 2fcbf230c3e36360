"""One failed release is one problem for people, and its consequences stand under it."""

import asyncio
import re

import pytest
from msgspec.structs import replace

from stackd.api.control.objects import CREATE_SECRET, FileRequest
from stackd.engine.admit.inputs import ReportTasks
from stackd.engine.state.task_state import TaskState
from stackd.notify.message import body
from tests.support.builders.live_manager import ANN, NODE
from tests.support.builders.planned_source import PAUSES, PlannedSource, app
from tests.support.builders.team import ROLLS_BACK, migrated_app
from tests.unit.manager.notify.sender_support import Targets

pytestmark = pytest.mark.slow


async def blocks(team, command="status"):
    return re.findall(r"^(?:problem|warning).*(?:\n .*)*", await team.run(command, 0), re.MULTILINE)


async def chat_of(team):
    for name in ("chat", "phone"):
        await team.calls.call(CREATE_SECRET, FileRequest(name=name, data=name.encode()), ANN)
    return Targets()


@pytest.mark.parametrize("promote", ["commit", "stack"])
def test_revert_on_staging_is_one_problem(tell, promote):
    async def story(team):
        production = await PlannedSource(team.manager, "live").add(after="main", suffix="-live")
        production.commits = team.source.commits
        await production.sync()
        await team.push(shop=app("bad", ROLLS_BACK), blog=app("app:2"))
        await production.sync()
        (block,) = await blocks(team)
        assert re.match(r"problem: release 2 of shop .* failed and was rolled back: shop_web", block)
        assert "rolled back with it: blog" in block
        assert "| no such table" in block
        assert "now: shop is back on release 1" in block
        assert len((await team.read("status"))["problems"]) == 1 + block.count("also:") > 1

    tell(story, f"on_failure: revert\nrevert_group: all\npromote: {promote}")


def test_service_that_waits_for_a_failed_migration_stands_under_it(tell):
    async def story(team):
        await team.push(shop=migrated_app("app:2", "bad"), blog=app("bad"))
        migration, _blog = sorted(await blocks(team), key=lambda block: "blog" in block)
        assert "also: shop_web" in migration
        assert "on the previous version: shop_web" in migration

    tell(story, "on_failure: keep")


def test_half_a_rollback_names_the_service_that_stays_on_the_failed_release(tell):
    async def story(team):
        await team.push(shop=app("bad", ROLLS_BACK) + "  worker: {image: 'app:2'}\n")
        (block,) = await blocks(team)
        assert "on the previous version: shop_web; still on the failed release 3: shop_worker" in block
        assert "`stackd rollback shop`" in block

    tell(story, "on_failure: keep")


def test_failure_of_the_restored_version_is_a_problem_of_its_own(tell):
    async def story(team):
        team.manager.broken.add("app:1")
        await team.push(shop=app("bad"))
        assert len(await blocks(team)) == 2

    tell(story, "on_failure: revert")


@pytest.mark.parametrize("is_changed", [False, True])
def test_release_in_progress_is_blamed_only_for_a_service_that_it_changed(tell, is_changed):
    slow = "deploy: {replicas: 2, update_config: {delay: 1h, failure_action: pause}}"

    async def story(team):
        manager = team.manager
        await team.push(shop=app("app:1", slow) + f"  db: {{image: 'db:1', {PAUSES}}}\n")
        image = "db:2" if is_changed else "db:1"
        await team.push(shop=app("app:2", slow) + f"  db: {{image: '{image}', {PAUSES}}}\n")
        manager.broken.add(image)
        statuses = [manager.view.status_of(task.id) for task in manager.tasks("shop_db")]
        crashed = tuple(replace(status, state=TaskState.FAILED) for status in statuses if status.state is TaskState.RUNNING)
        await manager.submit(ReportTasks(node_id=NODE, statuses=crashed))
        await asyncio.sleep(60)
        (problem,) = (await team.read("status"))["problems"]
        assert problem["subject"] == "shop_db"
        assert bool(problem.get("failure")) == is_changed

    tell(story)


@pytest.mark.parametrize("release", [app("bad", ROLLS_BACK), migrated_app("app:2", "bad")], ids=["rollback", "migration"])
@pytest.mark.parametrize("policy", ["keep", "revert"])
def test_chat_gets_one_message_and_one_recovery(tell, release, policy):
    async def story(team):
        targets = await chat_of(team)
        for shop, events in ((release, ["problem"]), (app("app:3"), ["problem", "recovered"])):
            await team.commit(shop=shop)
            await team.run("sync main")
            for _ in range(8):
                await targets.telling(team.manager).reconcile()
            assert [news.event for news in targets.news] == events

    tell(story, f"notify: [chat]\non_failure: {policy}")


def test_team_with_its_own_chat_learns_of_the_consequence_for_its_stack(tell):
    async def story(team):
        targets = await chat_of(team)
        await team.push(shop=app("bad"), blog=app("app:2"))
        await team.push(wiki=app())
        await targets.telling(team.manager).reconcile()
        assert sorted((address, "blog" in what) for address, what in targets.received) == [("chat", False), ("phone", True)]
        assert len(await blocks(team)) == len(await blocks(team, "status blog")) == 1

    tell(story, "notify: [chat]\non_failure: revert\nrevert_group: all\nstacks: {blog: {notify: [phone]}}")


def test_alert_has_the_state_of_status_and_whole_names(tell):
    async def story(team):
        targets = await chat_of(team)
        await team.push(shop=app("bad", "environment: {BRANCH: Main, PART: hop_w}"))
        await targets.telling(team.manager).reconcile()
        (shop,) = (await team.read("status shop"))["applications"]
        text = body(targets.news)
        assert shop["state"] == "rolled_back"
        assert f"State of shop: rolled back, on {shop['live']['commit'][:12]}" in text
        assert "source main" in text
        assert "shop_web" in text
        assert "(hidden)" not in text

    tell(story, "notify: [chat]\non_failure: revert")
