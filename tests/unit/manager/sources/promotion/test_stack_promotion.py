"""Tests of promoting single stacks, and of what `promote: commit` refuses. Production waits two minutes for staging."""

from __future__ import annotations

import asyncio

import pytest

from stackd.api.control.sources import APPROVE_SOURCE, ApproveSourceRequest
from stackd.base.errors import StackdError
from stackd.base.time import HOUR
from stackd.engine.admit.inputs import RemoveSource, RemoveStack, ReportStackProblem, ScaleService, SetStopped
from stackd.engine.outcome.revisions import latest_revision
from stackd.manager.sources.promotion.commits import PromotedCommits
from tests.support.builders.live_manager import ANN
from tests.support.builders.planned_source import app
from tests.unit.manager.sources.promotion.stack_promotion_support import BY_COMMIT, BY_STACK, PASSED, with_teams

pytestmark = pytest.mark.slow

LINKED = BY_STACK + "revert_group: all\n"
APPROVED = BY_STACK.replace("production: {}", "production: {approval: manual}")


@pytest.mark.parametrize("on_failure", ["keep", "revert"])
@pytest.mark.parametrize("by_stack", [True, False])
def test_failure_of_a_neighbour_blocks_a_stack_only_if_whole_commits_are_promoted(by_stack, on_failure):
    async def story(teams):
        await teams.push(shop="bad")
        await teams.push(blog="v2")
        assert await teams.released() == ({"blog": "v2"} if by_stack else {})
        request = ApproveSourceRequest(name="production", commit=await teams.push(), at_once=True)
        with pytest.raises(StackdError, match="cannot promote"):
            await teams.manager.calls.call(APPROVE_SOURCE, request, ANN)
        await teams.push(shop="v3")
        assert await teams.released() == {"blog": "v2", "shop": "v3"}

    with_teams(story, (BY_STACK if by_stack else BY_COMMIT) + f"on_failure: {on_failure}")


def test_commits_of_a_neighbour_do_not_restart_the_time_and_the_tested_digest_is_promoted():
    async def story(teams):
        tested = teams.manager.registry["v2"] = f"sha256:{'1' * 64}"
        await teams.push(blog="v2")
        teams.manager.registry["v2"] = f"sha256:{'2' * 64}"
        for number in range(6):
            await teams.push(shop=f"v2{number}")
        assert await teams.released(0) == {}
        assert await teams.released(30) == {"blog": "v2"}
        assert teams.manager.view.specs[teams.manager.service("blog_web").spec].spec.container.digest == tested

    with_teams(story)


def test_stacks_go_together_only_while_an_unpromoted_commit_links_them():
    async def story(teams):
        await teams.push(shop="bad", blog="v2")
        await teams.push(blog="v3", mail="v3")
        assert await teams.released() == {}
        assert (await teams.waits())["mail"] == "it goes with shop, which was rolled back on staging"
        await teams.push(shop="v1")
        assert await teams.released() == {"blog": "v3", "mail": "v3"}
        await teams.push(shop="bad")
        await teams.push(blog="v4")
        assert await teams.released() == {"blog": "v4", "mail": "v3"}

    with_teams(story, LINKED)


@pytest.mark.parametrize("is_linked", [True, False])
@pytest.mark.parametrize("change", [{"blog.production.yaml": app("v2")}, {"blog.yaml": None}])
def test_change_that_staging_cannot_run_waits_for_the_rest_of_its_commit(change, is_linked):
    async def story(teams):
        await teams.push(change if is_linked else {}, shop="bad")
        await teams.push(change)
        assert teams.production.images()["blog"] == "v1"
        await teams.released()
        assert (teams.production.images().get("blog") == "v1") is is_linked

    with_teams(story, LINKED)


@pytest.mark.parametrize("is_linked", [True, False])
def test_late_image_on_staging_holds_only_the_stacks_of_its_commit(is_linked):
    async def story(teams):
        teams.manager.registry_errors["late"] = "missing"
        await teams.push(shop="late", blog="v2" if is_linked else "v1")
        await teams.push(blog="v2")
        assert await teams.released() == ({} if is_linked else {"blog": "v2"})
        teams.manager.registry_errors.clear()
        await teams.push()
        assert await teams.released() == {"blog": "v2", "shop": "late"}

    with_teams(story, LINKED)


@pytest.mark.parametrize("event", ["scale", "stop", "problem"])
def test_trouble_on_staging_stops_the_time_of_that_stack_alone(event):
    async def story(teams):
        await teams.push(shop="v2")
        await teams.push(blog="v2")
        row, name = teams.manager.view.candidates["production/shop"], "shop-staging_web"
        commands = {
            "scale": ScaleService(name=name, replicas=0, principal=ANN.principal, override=True),
            "stop": SetStopped(services=(name,), principal=ANN.principal, stopped=True),
            "problem": ReportStackProblem(candidate=row.key, manifest=row.manifest, problem="mostly 5xx"),
        }
        await teams.manager.writer.execute(commands[event])
        assert await teams.released() == {"blog": "v2"}

    with_teams(story)


def test_approval_covers_what_has_passed_and_lasts_until_the_stack_changes():
    async def story(teams):
        await teams.push({".stackd.yaml": APPROVED}, blog="v2")
        assert await teams.released() == {}
        await teams.push(shop="v2")
        await teams.approve()
        assert await teams.released() == {"blog": "v2"}
        assert latest_revision(teams.manager.view, "production").approved_by == str(ANN.principal)
        await teams.push(mail="v2")
        await teams.push(blog="v3")
        await teams.approve("mail", "blog")
        await teams.push(blog="v4")
        assert await teams.released() == {"blog": "v2", "mail": "v2"}

    with_teams(story)


def test_linked_stack_waits_for_the_approval_of_the_other():
    async def story(teams):
        await teams.push({".stackd.yaml": LINKED + "stacks: {vault: {approval: manual}}"})
        await teams.push({"vault/stack.production.yaml": app("v2")}, blog="v2")
        assert await teams.released() == {}
        assert await teams.waits() == {"blog": "it goes with vault, which is waiting for approval"}
        await teams.approve("vault")
        assert await teams.released(5) == {"blog": "v2", "vault": "v2"}

    with_teams(story)


def test_approve_now_skips_the_time_of_the_named_stack():
    async def story(teams):
        await teams.push(shop="v2")
        await teams.push(blog="v2")
        with pytest.raises(StackdError, match="no change to mail"):
            await teams.approve("blog", "mail", now=True)
        await teams.approve("blog", now=True)
        assert await teams.released(5) == {"blog": "v2"}

    with_teams(story)


@pytest.mark.parametrize("merged", ["fix", "v3"])
def test_hotfix_stays_while_other_stacks_are_promoted(merged):
    async def story(teams):
        await teams.push(shop="v2")
        await teams.hotfix("shop", {"shop.yaml": app("fix"), "mail.yaml": app("unwanted")})
        await teams.push(blog="v2")
        assert await teams.released() == {"shop": "fix", "blog": "v2"}
        assert "runs the hotfix" in (await teams.waits())["shop"]
        await teams.push(shop=merged)
        assert (await teams.released())["shop"] == "fix"
        if merged != "fix":
            await teams.approve("shop")
        await teams.push(shop="v4")
        assert (await teams.released())["shop"] == "v4"

    with_teams(story)


@pytest.mark.parametrize(
    ("settings", "text", "error"),
    [
        (BY_COMMIT, app(), "single stacks"),
        (BY_STACK, app(more="imag: x"), "imag"),
        (BY_STACK, app("late"), "the image late"),
    ],
)
def test_bad_hotfix_changes_nothing(settings, text, error):
    async def story(teams):
        teams.manager.registry_errors["late"] = "missing"
        with pytest.raises(StackdError, match=error):
            await teams.hotfix("shop", {"shop.yaml": text})
        assert (await teams.released(5), await teams.waits()) == ({}, {})

    with_teams(story, settings)


def test_changing_the_setting_frees_a_blocked_stack_and_never_promotes_a_failed_one():
    async def story(teams):
        await teams.push(shop="bad")
        await teams.push(blog="v2")
        await teams.push({".stackd.yaml": BY_STACK})
        assert await teams.released() == {"blog": "v2"}
        await teams.push({".stackd.yaml": BY_COMMIT})
        await teams.production.sync()
        assert await teams.released() == {"blog": "v2"}
        await teams.push(shop="v3")
        assert await teams.released() == {"blog": "v2", "shop": "v3"}
        await teams.manager.writer.execute(RemoveSource(name="production", principal=ANN.principal))
        assert not teams.manager.view.candidates

    with_teams(story, BY_COMMIT)


def test_sync_loop_is_woken_when_a_stack_that_waits_without_a_new_commit_recovers_on_staging():
    async def story(teams):
        writer, on_staging = teams.manager.writer, ("blog-staging_web",)
        await writer.execute(SetStopped(services=on_staging, principal=ANN.principal, stopped=True))
        await writer.execute(RemoveStack(name="blog", principal=ANN.principal, override=True))
        await asyncio.sleep(15)
        await teams.production.sync(force=True)
        assert set(await teams.waits()) == {"blog"}
        commits = PromotedCommits("production", teams.production, writer, HOUR)
        await commits.snapshot()
        await writer.execute(SetStopped(services=on_staging, principal=ANN.principal, stopped=False))
        await asyncio.wait_for(commits.changed(), PASSED)

    with_teams(story)
