"""Which stacks are reverted together with `revert_group: all`, and what brings them back."""

from __future__ import annotations

import asyncio
import re
from unittest import mock

import pytest

from stackd.engine.admit.inputs import ApproveSource, FreeStacks
from tests.support.builders.live_manager import ANN
from tests.support.builders.planned_source import MESSAGE, app
from tests.unit.manager.sources.promotion.stack_promotion_support import BY_STACK, with_teams

pytestmark = pytest.mark.slow

ROLLS_BACK = "deploy: {update_config: {failure_action: rollback}}"
TOGETHER = "revert_group: all\n"
APPROVALS = TOGETHER + "stacks: {shop: {approval: manual}, blog: {approval: manual}}"


def images(team):
    return team.source.images()["shop"], team.source.images()["blog"]


async def poll(team):
    await team.source.sync(force=False)
    await asyncio.sleep(60)


async def push_empty_commit(team):
    team.source.commit({MESSAGE: str(len(team.source.commits))})
    await poll(team)


async def approve(team):
    commit = (await team.source.snapshot()).label
    await team.manager.writer.execute(ApproveSource(name="main", commit=commit, principal=ANN.principal))
    await poll(team)


def test_stacks_that_were_reverted_together_return_only_with_the_repair(tell):
    async def story(team):
        await team.push(shop=app("bad"), blog=app("app:2"))
        await team.push(wiki=app())
        assert images(team) == ("app:1", "app:1")
        await team.push(shop=app("bad", "hostname: again"))
        assert images(team) == ("app:1", "app:1")
        await team.wait(await team.commit(shop=app("app:2")), 0)
        assert images(team) == ("app:2", "app:2")

    tell(story, TOGETHER, reverts=True)


@pytest.mark.parametrize("first", ["app:1", "app:2"], ids=["undone", "fixed"])
def test_bystander_returns_when_the_last_of_two_failed_stacks_is_undone(tell, first):
    async def story(team):
        await team.push(wiki=app())
        await team.push(shop=app("bad"), wiki=app("bad"), blog=app("app:2"))
        await team.push(wiki=app(first))
        assert images(team) == ("app:1", "app:1")
        await team.push(shop=app())
        assert images(team) == ("app:1", "app:2")

    tell(story, TOGETHER, reverts=True)


def test_bystander_waits_for_more_failed_stacks_than_its_hold_names(tell):
    async def story(team):
        await team.push(wiki=app())
        await team.push(shop=app("bad"), wiki=app("bad"), blog=app("app:2"))
        await team.push(shop=app("app:2"))
        assert images(team) == ("app:2", "app:1")
        await team.push(wiki=app("app:2"))
        assert images(team) == ("app:2", "app:2")

    with mock.patch("stackd.engine.admit.commands.releases.holds.FAILED_STACKS_MAX", 1):
        tell(story, TOGETHER, reverts=True)


def test_change_to_the_innocent_stack_does_not_bring_back_the_failed_one(tell):
    async def story(team):
        await team.push(shop=app("bad"), blog=app("app:2"))
        await team.push(blog=app("app:3"))
        assert images(team) == ("app:1", "app:3")

    tell(story, TOGETHER, reverts=True)


def test_rollback_by_a_person_outlasts_the_repair_of_its_group(tell):
    async def story(team):
        await team.push(blog=app("app:2"))
        await team.push(shop=app("bad"), blog=app("app:3"))
        await team.run("rollback blog --to 1 --yes", 0)
        await team.push(shop=app("app:2"))
        assert images(team) == ("app:2", "app:1")

    tell(story, TOGETHER, reverts=True)


@pytest.mark.parametrize(("broken", "expected"), [(set(), ("bad", "app:2")), ({"bad"}, ("app:1", "app:1"))])
def test_group_follows_the_return_to_the_failed_release_once_that_works(tell, broken, expected):
    async def story(team):
        await team.push(shop=app("bad"), blog=app("app:2"))
        team.manager.broken = broken
        await team.run("rollback shop --to 2 --yes")
        await asyncio.sleep(60)
        await poll(team)
        assert images(team) == expected

    tell(story, TOGETHER, reverts=True)


@pytest.mark.parametrize(("gated", "meanwhile"), [("shop", ("app:1", "app:1")), ("blog", ("app:2", "app:1"))])
def test_returning_group_passes_the_gates(tell, gated, meanwhile):
    async def story(team):
        await team.push(shop=app("bad"), blog=app("app:2"))
        await team.push(shop=app("app:2"), **{".stackd": f"{TOGETHER}stacks: {{{gated}: {{approval: manual}}}}"})
        assert images(team) == meanwhile
        await approve(team)
        assert images(team) == ("app:2", "app:2")

    tell(story, TOGETHER, reverts=True)


@pytest.mark.parametrize(
    ("pushes", "blog"),
    [
        ([{"blog": "app:2"}, {"shop": "bad"}], "app:2"),
        ([{"shop": "bad"}, {"blog": "app:2"}], "app:2"),
        ([{"shop": "bad"}, {"blog": "bad"}], "app:1"),
        ([{"shop": "bad", "blog": "app:2"}], "app:1"),
        ([{"shop": "app:2", "blog": "app:2"}, {"shop": "bad"}], "app:1"),
    ],
)
def test_one_approval_reverts_together_only_what_was_pushed_together(tell, pushes, blog):
    async def story(team):
        for push in pushes:
            await team.push(**{stack: app(image) for stack, image in push.items()})
        await approve(team)
        assert images(team) == ("app:1", blog)
        await team.push()
        assert images(team) == ("app:1", blog)

    tell(story, APPROVALS, reverts=True)


def test_repair_on_staging_promotes_the_whole_group():
    async def story(teams):
        await teams.push(shop="bad", blog="v2")
        assert await teams.released() == {}
        await teams.push(shop="v2")
        assert await teams.released() == {"shop": "v2", "blog": "v2"}

    with_teams(story, BY_STACK + TOGETHER + "on_failure: revert\n")


@pytest.mark.parametrize("reverts", [False, True])
def test_each_empty_commit_retries_an_automatic_rollback_once(tell, reverts):
    async def story(team):
        await team.push(shop=app("bad", ROLLS_BACK), blog=app("app:2"))
        await push_empty_commit(team)
        team.manager.broken.clear()
        await poll(team)
        assert images(team)[0] == "app:1"
        await push_empty_commit(team)
        assert images(team) == ("bad", "app:2")
        await team.run("sync main --wait", 0)

    tell(story, reverts=reverts)


@pytest.mark.parametrize("between", ["another commit", "a person's rollback"])
def test_empty_commit_retries_nothing_after(tell, between):
    async def story(team):
        await team.push(shop=app("bad", ROLLS_BACK))
        team.manager.broken.clear()
        if between == "another commit":
            await team.push()
        else:
            await team.run("rollback shop --yes", 0)
        await push_empty_commit(team)
        assert images(team)[0] == "app:1"

    tell(story, "on_failure: keep")


def test_empty_commit_does_not_repeat_a_failed_migration(tell):
    async def story(team):
        migration = "  migrate: {image: bad, deploy: {mode: replicated-job, restart_policy: {condition: none}}}\n"
        await team.push(shop=app("app:2") + migration, blog=app("app:2"))
        releases = len(team.manager.view.releases)
        await push_empty_commit(team)
        assert (images(team), len(team.manager.view.releases)) == (("app:1", "app:1"), releases)

    tell(story, TOGETHER, reverts=True)


@pytest.mark.parametrize("reverts", [False, True])
def test_freed_stack_is_deployed_again_with_its_group(tell, reverts):
    async def story(team):
        commit = await team.push(shop=app("bad", ROLLS_BACK), blog=app("app:2"))
        team.manager.broken.clear()
        await team.manager.writer.execute(FreeStacks(source="main", stacks=("shop",), principal=ANN.principal))
        await poll(team)
        assert images(team) == ("bad", "app:2")
        await team.wait(commit, 0)

    tell(story, reverts=reverts)


def test_status_offers_a_retry_that_brings_back_all_stacks_of_a_reverted_commit(tell):
    async def story(team):
        await team.push(shop=app("bad"), blog=app("app:2"))
        (retry,) = re.findall(r"if the cause is gone, run `stackd (.*?)`", await team.run("why main"))
        assert retry == "sync main --retry"
        team.manager.broken.clear()
        await team.run(retry, 0)
        assert images(team) == ("bad", "app:2")

    tell(story, TOGETHER, reverts=True)


def test_resume_ends_no_rollback_and_names_the_command_that_does(tell):
    async def story(team):
        await team.push(shop=app("app:2"))
        await team.run("rollback shop --yes", 0)
        await team.run("source suspend main", 0)
        assert "wasn't suspended" not in await team.run("source resume main", 0)
        said = await team.run("source resume main", 0)
        await poll(team)
        assert "wasn't suspended" in said
        assert images(team) == ("app:1", "app:1")
        (retry,) = re.findall(r"Still waiting: shop was rolled back .*`stackd (.*?)`", said)
        assert retry == "sync main --stack shop --retry"
        await team.run(retry, 0)
        assert images(team) == ("app:2", "app:1")

    tell(story)
