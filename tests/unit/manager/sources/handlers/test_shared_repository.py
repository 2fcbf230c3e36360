"""What `stackd sync --wait` tells the owner of one stack, whatever the other stacks of the repository do."""

from __future__ import annotations

import asyncio

import pytest

from stackd.engine.outcome.revisions import latest_revision
from stackd.manager.notify.pending import statuses_due
from tests.support.builders.live_manager import ANN
from tests.support.builders.planned_source import PAUSES, app
from tests.unit.manager.auth.stack_limits_support import CI

pytestmark = pytest.mark.slow

TOGETHER = "revert_group: all"
NO_KEY = "secrets: {key: {external: true}}"


def test_commit_succeeds_beside_a_failing_stack_which_the_whole_source_still_reports(tell):
    async def story(team):
        await team.push(blog=app("bad", PAUSES))
        ours = await team.commit(shop=app("app:2"))
        assert "other stacks of main are failing: blog" in await team.wait(ours, 0)
        view = team.manager.view
        assert latest_revision(view, "main").state == "converged"
        assert [one.outcome.name for one, _ in statuses_due(view, view.sources.get("main"), (), view.now)] == ["DONE"]
        await team.wait(ours, 5, "--stack blog")
        await team.run("sync main --wait", 5)
        readme = await team.commit()
        await team.wait(readme, 5)
        await team.wait(readme, 0, "--stack shop")
        assert 'no stack "shpo"' in await team.wait(readme, 1, "--stack shpo")

    tell(story, TOGETHER)


@pytest.mark.parametrize("user", [ANN, CI], ids=["admin", "limited"])
@pytest.mark.parametrize("option", ["", "--commit {}", "--stack shop"])
@pytest.mark.parametrize("reverts", [False, True])
def test_every_wait_prints_the_log_of_a_failure_once(tell, user, option, reverts):
    async def story(team):
        line = f"sync main --wait {option.format(await team.commit(shop=app('bad', PAUSES)))}"
        for _attempt in range(2):
            output = await team.run(line, 6 if reverts else 5, user)
            assert output.count("no such table") == 1, output

    tell(story, reverts=reverts)


def test_stopped_stack_fails_only_its_own_commit(tell):
    async def story(team):
        await team.run("stop blog", 0)
        assert "stackd start" in await team.wait(await team.commit(blog=app("app:2")), 5)
        await team.commit(shop=app("app:2"))
        assert "Cluster" not in await team.run("sync main --wait", 0)
        await team.wait(await team.commit(), 0)

    tell(story)


def test_limited_user_neither_awaits_nor_sees_nor_repairs_other_stacks(tell):
    async def story(team):
        both = await team.commit(shop=app("app:2"), blog=app("bad", PAUSES))
        assert "blog" not in await team.wait(both, 0, "-o json", CI)
        await team.wait(both, 5)
        await team.run("service scale shop_web=2 blog_web=2 --override --detach", 0)
        await team.run("sync main --wait", 0, CI)
        assert [team.manager.service(name).settings.replicas for name in ("shop_web", "blog_web")] == [1, 2]
        await team.wait(both, 3, "--stack blog", CI)
        assert "blog" not in await team.wait(await team.commit(blog="services: ["), 1, user=CI)
        assert "shop.yaml" in await team.wait(await team.commit(blog=app(), shop="services: ["), 1, user=CI)

    tell(story, "on_error: stop")


@pytest.mark.parametrize(
    ("settings", "versions", "code"),
    [
        ("on_error: skip-stack", ("services: [", app(more="imgae: x")), 1),
        ("on_error: skip-stack", (app("app:2", "imgae: x"), app("app:3", "imgae: x")), 1),
        ("on_error: skip-stack", (app("app:2", "secrets: [key]") + NO_KEY, app("app:3", "secrets: [key]") + NO_KEY), 1),
        ("stacks: {blog: {approval: manual}}", (app("app:2"), app("app:3")), 3),
    ],
)
def test_undeployed_stack_counts_only_for_the_commits_that_changed_it(tell, settings, versions, code):
    async def story(team):
        theirs = await team.commit(blog=versions[0])
        await team.wait(theirs, code)
        await team.wait(theirs, 0, "--stack shop")
        ours = await team.commit(shop=app("app:2"))
        await team.wait(ours, 0)
        await team.wait(await team.commit(shop=app("app:3"), blog=versions[1]), code)
        await team.wait(ours, 0)

    tell(story, settings)


def test_skipped_commit_is_judged_by_its_own_stacks_in_the_descendant(tell):
    async def story(team):
        ours = await team.commit(shop=app("app:2"))
        await team.commit(blog=app("bad"))
        assert "as part of" in await team.wait(ours, 0)

    tell(story)


def test_failed_commit_recovers_after_a_commit_for_another_stack(tell):
    async def story(team):
        ours = await team.push(shop=app("bad", PAUSES))
        await team.push(blog=app("app:2"))
        team.manager.broken.clear()
        await team.run("restart shop", 0)
        await team.wait(ours, 0)
        assert {one.state for one in team.manager.view.revisions.values()} == {"converged"}

    tell(story)


def test_rollback_that_holds_is_no_success_until_it_is_retried(tell):
    async def story(team):
        ours = await team.push(shop=app("app:2"))
        theirs = await team.push(blog=app("app:2"))
        await team.run("rollback shop --yes", 0)
        assert next(iter(team.source.commits))[:12] in await team.run("status shop", 0)
        later, readme = await team.push(blog=app("app:3")), await team.push()
        for commit, code in ((ours, 6), (theirs, 0), (later, 0), (readme, 6)):
            await team.wait(commit, code)
        await team.wait(later, 6, "--stack shop")
        await team.run("sync main --wait", 6, CI)
        await team.run("sync main --wait", 6)
        await team.run("rollback shop --to 2 --yes", 0)
        for commit in (ours, readme):
            await team.wait(commit, 0, user=CI)

    tell(story, TOGETHER)


def test_revert_of_a_new_stack_concerns_only_its_commit_and_a_removal_succeeds(tell):
    async def story(team):
        ours = await team.push(shop=app("app:2"))
        await team.wait(await team.commit(wiki=app("bad")), 6)
        await team.wait(ours, 0)
        await team.wait(await team.commit(shop=app("app:3")), 0)
        await team.wait(await team.commit(wiki=None, blog=None), 0)

    tell(story, reverts=True)


@pytest.mark.parametrize("change", ["scale shop_web=2 --detach", "scale shop_web=2 blog_web=2 --detach", "rm shop_web"])
def test_commit_that_changes_no_stack_keeps_a_manual_change_and_succeeds(tell, change):
    async def story(team):
        await team.run(f"service {change} --override", 0)
        await asyncio.sleep(60)
        before = list(team.manager.view.services.values())
        await team.wait(await team.commit(), 0)
        view = team.manager.view
        assert list(view.services.values()) == before
        assert latest_revision(view, "main").state == "converged"
        assert [one.outcome.name for one, _ in statuses_due(view, view.sources.get("main"), (), view.now)] == ["DONE"]

    tell(story)


def test_manual_change_hides_no_failure_of_another_stack(tell):
    async def story(team):
        await team.push(blog=app("bad", PAUSES))
        await team.run("service scale shop_web=2 --override", 0)
        await team.wait(await team.commit(), 5)

    tell(story, TOGETHER)


@pytest.mark.parametrize(
    "change",
    [
        "service scale shop_web=2 --override --detach",
        "service update shop_web --image app:9 --override --detach",
        "service rm shop_web --override",
        "restart shop",
    ],
)
def test_release_that_rolled_itself_back_stays_held_after_a_manual_change(tell, change):
    async def story(team):
        await team.push(shop=app("bad", "deploy: {update_config: {failure_action: rollback}}"))
        team.manager.broken.clear()  # so that the release would stay if it came back
        await team.run(change, 0, CI)
        await asyncio.sleep(60)
        changed = team.source.images().get("shop")
        await team.wait(await team.commit(blog=app("app:2")), 0)
        assert team.source.images().get("shop") == changed
        for _attempt in range(2):
            assert "`stackd why shop`" in await team.run("sync main --wait", 0)
            assert "stackd sync main --stack shop --retry" in await team.run("why shop", 0)
            assert (team.source.images()["shop"], team.manager.service("shop_web").settings.replicas) == ("app:1", 1)
        await team.run("rollback shop --to 2 --yes", 0)
        await team.wait(await team.push(), 0)
        assert team.source.images()["shop"] == "bad"

    tell(story)


@pytest.mark.parametrize("remedy", ["rollback shop_web", "update shop_web --image app:9"])
@pytest.mark.parametrize("options", ["", "--wait --stack shop", "--wait --commit {}"])
@pytest.mark.parametrize("others", [{}, {"blog": app("app:2")}])
@pytest.mark.parametrize(
    ("settings", "fix"),
    [("stacks: {shop: {approval: manual}}", app("app:2")), ("on_error: stop", "services: ["), ("{}", "services: [")],
)
def test_sync_does_not_restore_a_failed_release_while_its_fix_is_not_deployed(tell, settings, fix, others, options, remedy):
    async def story(team):
        await team.push(shop=app("bad", PAUSES))
        await team.run(f"service {remedy} --override", 0)
        working = team.manager.service("shop_web").spec
        commit = await team.commit(shop=fix, **others, **{".stackd": settings})
        for _ in range(2):
            await team.run(f"sync main {options.format(commit)}")
            assert team.manager.service("shop_web").spec == working
        assert "the next release replaces the change" in await team.run("status -o json")
        await team.push(shop=app("app:3"), **{".stackd": "{}"})
        await team.run("approve main --yes")
        assert not team.manager.service("shop_web").override

    tell(story)


@pytest.mark.parametrize("options", ["", "--wait --stack shop"])
def test_sync_restores_a_failed_release_that_the_source_still_asks_for(tell, options):
    async def story(team):
        await team.push(shop=app("bad", PAUSES))
        failed = team.manager.service("shop_web").spec
        await team.run("service rollback shop_web --override", 0)
        await team.run(f"sync main {options}")
        assert team.manager.service("shop_web").spec == failed

    tell(story)


@pytest.mark.parametrize(("fixed", "broken"), [("blog", "shop"), ("shop", "blog")])
def test_failed_commit_names_the_stack_that_still_fails_once_the_other_is_replaced(tell, fixed, broken):
    async def story(team):
        await team.push(shop=app("bad", PAUSES), blog=app("bad", PAUSES))
        failed = latest_revision(team.manager.view, "main").id
        await team.commit(**{fixed: app("app:2")})
        await team.run("sync main")
        assert team.manager.view.revisions.get(failed).cause.service == f"{broken}_web"

    tell(story)


def test_limited_user_does_not_await_the_first_deployment_of_another_stack(tell):
    async def story(team):
        del team.source.files["blog.yaml"]
        await team.push(**{".stackd": "stacks: {wiki: {approval: manual}}"})
        assert set(team.manager.view.stacks) == {"shop"}
        await team.commit(shop=app("app:2"), wiki=app())
        assert "wiki" not in await team.run("sync main --wait", 0, CI)
        assert "wiki" not in await team.run("status", user=CI)
        assert "wiki" in await team.run("sync main --wait", 3)

    tell(story)
