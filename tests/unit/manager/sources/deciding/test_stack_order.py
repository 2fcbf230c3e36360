"""A change waits for the stacks that it needs, and for the others of its named `revert_group`."""

from __future__ import annotations

import asyncio

import pytest

from stackd.engine.admit.inputs import PutUser
from stackd.manager.rebuild.progress import rebuild_progress
from tests.support.builders.live_manager import ANN
from tests.support.builders.ordered_stacks import NEEDS, platform, with_ordered_environments, with_ordered_team
from tests.support.builders.planned_source import PAUSES, app
from tests.unit.manager.auth.stack_limits_support import CI

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("tell")]

TYPO = "services: {web: {imgae: x}}"
GROUP = "stacks: {platform: {revert_group: shop}, shop: {revert_group: shop}}\n"
FIRST = ("db:1", "app:1", "app:1")


def test_an_empty_cluster_and_a_shared_migration_go_in_order():
    async def story(team):
        assert team.images() == FIRST
        assert team.went_in_order("platform", "shop")
        assert not team.went_in_order("platform", "blog")
        commit = await team.commit(platform=platform(2), shop=app("app:2"))
        assert "not yet: shop is waiting for platform, which it needs" in await team.run("plan --source main", 0)
        await team.wait(commit, 0)
        assert team.images() == ("db:2", "app:2", "app:1")
        assert team.went_in_order("platform", "shop")
        await team.commit(platform=platform(3), shop=app("app:3"))
        await team.run("sync main --wait", 0)
        assert team.release("shop").has_worked
        assert team.images() == ("db:3", "app:3", "app:1")
        assert not (await team.read("status"))["problems"]

    with_ordered_team(story)


@pytest.mark.parametrize(
    ("broken", "cause"),
    [
        (TYPO, "platform was skipped"),
        (app("bad"), "platform was rolled back"),
        (app("bad", PAUSES), "platform has failed"),
        (platform(2, "bad"), "platform "),
    ],
    ids=["typo", "reverted", "paused", "migration"],
)
def test_applications_keep_their_version_until_the_platform_is_fixed(broken, cause):
    async def story(team):
        commit = await team.commit(platform=broken, shop=app("app:2"), blog=app("app:2"))
        output = await team.wait(commit, None)
        assert "platform" in output
        assert "timed out" not in output
        await asyncio.sleep(60)
        assert team.images()[1:] == ("app:1", "app:2")
        later = await team.commit(shop=app("app:3"))
        assert f"shop is waiting for platform, which it needs; {cause}" in await team.wait(later, 1)
        assert "approve main --now --stack shop" in await team.run("status")
        await team.commit(platform=platform(4))
        await team.run("sync main --wait", 0)
        assert team.images() == ("db:4", "app:3", "app:2")
        assert team.went_in_order("platform", "shop")
        await team.wait(later, 0)

    with_ordered_team(story)


@pytest.mark.parametrize("names", ["", "shop", "shop_web"])
def test_wait_covers_a_change_that_has_yet_to_get_its_turn(names):
    async def story(team):
        await team.commit(platform=platform(2), shop=app("app:2"))
        await team.source.sync()
        await team.run(f"wait {names}", 0)
        assert team.images() == ("db:2", "app:2", "app:1")
        assert team.release("shop").has_worked

    with_ordered_team(story)


def test_undoing_the_platforms_change_in_git_lets_the_others_follow():
    async def story(team):
        await team.push(platform=app("bad"), shop=app("app:2"))
        await team.commit(platform=platform())
        await team.run("sync main --wait", 0)
        assert team.images() == ("db:1", "app:2", "app:1")

    with_ordered_team(story)


def test_a_failed_application_leaves_the_platform_on_its_new_version():
    async def story(team):
        await team.wait(await team.commit(platform=platform(2), shop=app("bad")), 6)
        await asyncio.sleep(120)
        assert team.images() == ("db:2", "app:1", "app:1")

    with_ordered_team(story)


def test_an_urgent_change_goes_alone_and_only_once():
    async def story(team):
        await team.push(platform=app("bad"), shop=app("app:2"), blog=app("app:2"))
        await team.run("approve main --now --yes")
        assert team.images() == FIRST
        await team.run("approve main --now --stack shop --yes", 0)
        assert team.images() == ("db:1", "app:2", "app:1")
        await team.push(shop=app("app:3"))
        assert team.images() == ("db:1", "app:2", "app:1")
        assert "no change to platform" in await team.run("approve main --now --stack platform --yes")

    with_ordered_team(story, "stacks: {shop: {needs: platform}, blog: {needs: platform}}\n")


def test_an_approval_outlasts_the_wait_for_the_platform():
    async def story(team):
        await team.run("approve main --yes", 0)
        assert team.images() == FIRST
        commit = await team.commit(platform=platform(2), shop=app("app:2"))
        assert "platform is waiting for approval" in await team.wait(commit, 3)
        await team.run("approve main --yes", 0)
        assert team.images() == ("db:2", "app:2", "app:1")
        assert team.went_in_order("platform", "shop")

    with_ordered_team(story, "approval: manual\n" + NEEDS)


def test_a_platform_that_runs_what_git_says_blocks_nothing():
    async def story(team):
        await team.run("service update platform_web --image bad --update-failure-action continue --override --detach", 0)
        await asyncio.sleep(60)
        await team.commit(shop=app("app:2"))
        await team.source.sync(force=False)
        assert team.images()[:2] == ("bad", "app:2")

    with_ordered_team(story)


def test_a_rollback_does_not_wait():
    async def story(team):
        await team.push(shop=app("app:2"))
        await team.push(platform=app("bad", PAUSES))
        await team.run("rollback shop --yes", 0)
        assert team.images()[1] == "app:1"

    with_ordered_team(story)


def test_a_stack_of_another_environment_blocks_nothing():
    async def story(team):
        assert team.source.images() == {"shop-test": "app:1", "blog-test": "app:1"}

    settings = "environments: {test: {}, live: {}}\nstacks: {shop: {needs: [platform]}, platform: {only: [live]}}\n"
    with_ordered_team(story, settings, environment="test", suffix="-test")


def test_an_environment_follows_the_order_with_its_suffix():
    async def story(team):
        assert team.went_in_order("platform-test", "shop-test")

    with_ordered_team(story, "environments: {test: {}}\n" + NEEDS, environment="test", suffix="-test")


@pytest.mark.parametrize("shop", [None, app("app:2")], ids=["removed", "no longer needs it"])
def test_a_platform_is_removed_last(shop):
    async def story(team):
        await team.wait(await team.commit(platform=None, shop=shop, **{".stackd": "prune_limit: 2"}), 0)
        assert team.images() == (None, shop and "app:2", "app:1")
        done = team.release("shop").finished_at if shop else team.release("shop").replaced_at
        assert done <= team.release("platform").replaced_at
        assert team.release("shop").revision != team.manager.view.source_statuses["main"].revision

    with_ordered_team(story)


def test_a_port_that_moves_to_the_platform_takes_both_stacks_along():
    async def story(team):
        await team.push(shop=app("app:1", "ports: ['8080:80']"))
        await team.wait(await team.commit(platform=app("db:2", "ports: ['8080:80']"), shop=app("app:2")), 0)

    with_ordered_team(story)


@pytest.mark.parametrize(
    ("needs", "message"),
    [
        ("{shop: {needs: [platfrom]}}", '.stackd.yaml:1:25: unknown stack "platfrom" under stacks.shop.needs'),
        ("{shop: {needs: blog}, blog: {needs: [shop]}}", "blog needs shop needs blog"),
        ("{shop: {needs: shop}}", "shop needs shop"),
    ],
)
def test_a_wrong_need_stops_the_commit(needs, message):
    async def story(team):
        assert message in await team.wait(await team.commit(blog=app("app:2"), **{".stackd": f"stacks: {needs}"}), 1)
        assert team.images() == FIRST

    with_ordered_team(story)


@pytest.mark.parametrize("broken", ["platform", "shop"])
@pytest.mark.parametrize("needs", ["", ", needs: platform"], ids=["together", "ordered"])
def test_a_group_with_a_typo_is_not_deployed_in_half(broken, needs):
    async def story(team):
        second = {"platform": platform(2), "shop": app("app:2"), "blog": app("app:2")}
        await team.wait(await team.commit(**second | {broken: TYPO}), 1)
        await asyncio.sleep(60)
        assert team.images() == ("db:1", "app:1", "app:2")
        await team.commit(**second)
        await team.run("sync main --wait", 0)
        assert team.images() == ("db:2", "app:2", "app:2")
        assert team.went_in_order("platform", "shop") == bool(needs)

    with_ordered_team(story, f"stacks: {{platform: {{revert_group: shop}}, shop: {{revert_group: shop{needs}}}}}\n")


def test_a_group_waits_for_the_approval_of_one_member():
    async def story(team):
        await team.run("approve main --yes", 0)
        await team.push(platform=platform(2), shop=app("app:2"))
        assert team.images() == FIRST
        await team.run("approve main --yes", 0)
        assert team.release("platform").revision == team.release("shop").revision
        await team.wait(await team.commit(shop=app("app:3")), 0)

    with_ordered_team(story, GROUP.replace("platform: {", "platform: {approval: manual, "))


def test_a_member_does_not_return_without_the_one_that_failed():
    async def story(team):
        await team.push(platform=app("bad"), shop=app("app:2"))
        assert "platform was rolled back" in await team.wait(await team.commit(shop=app("app:3")), 1)
        assert team.images() == FIRST
        await team.wait(await team.commit(platform=platform(2)), 0)
        await asyncio.sleep(60)
        assert team.images() == ("db:2", "app:3", "app:1")

    with_ordered_team(story, GROUP)


def test_a_need_that_is_added_with_the_fix_does_not_keep_a_reverted_group_out():
    async def story(team):
        await team.push(platform=platform(2), shop=app("bad"))
        await team.push(shop=app("app:2"), **{".stackd": "revert_group: all\n" + NEEDS})
        assert team.images() == ("db:2", "app:2", "app:1")

    with_ordered_team(story, "revert_group: all\non_failure: revert\n")


DEFINES = "networks: {default: {name: shared}}\n"
USES = "networks: {default: {name: shared, external: true}}\n"


def test_a_stack_that_uses_the_new_network_of_a_waiting_one_waits_with_it():
    async def story(team):
        commit = await team.commit(platform=platform(2), shop=app("app:2") + DEFINES, blog=app("app:2") + USES)
        await team.wait(commit, 0)
        assert team.went_in_order("platform", "shop")

    with_ordered_team(story)


def test_a_platform_that_uses_the_new_network_of_its_application_takes_that_along():
    async def story(team):
        await team.wait(await team.commit(platform=platform(2) + USES, shop=app("app:2") + DEFINES), 0)

    with_ordered_team(story)


def test_a_network_that_is_missing_because_the_platform_is_skipped_points_to_the_platform():
    async def story(team):
        await team.push(platform=TYPO, shop=app("app:2") + USES)
        assert "it needs platform, which is skipped" in " ".join((await team.run("status")).split())
        await team.wait(await team.commit(platform=platform(2) + DEFINES), 0)
        await asyncio.sleep(60)
        assert team.went_in_order("platform", "shop")

    with_ordered_team(story)


def test_a_rebuild_goes_on_between_two_steps():
    async def story(team):
        await team.commit(platform=platform(2), shop=app("app:2"))
        await team.source.sync()
        team.polling.cancel()
        await asyncio.sleep(60)
        progress = rebuild_progress(team.manager.view, ())
        assert progress.is_busy
        assert progress.lines["shop"] == "shop: waiting for platform"

    with_ordered_team(story)


def test_a_limited_user_learns_nothing_of_the_other_stacks_error():
    async def story(team):
        await team.manager.writer.execute(PutUser(name="ci", role=CI.role, limit=CI.limit, principal=ANN.principal))
        output = await team.wait(await team.commit(platform=TYPO, shop=app("app:2")), 1, user=CI)
        assert "shop is waiting for another stack" in output
        assert "imgae" not in output + await team.run("status", user=CI)

    with_ordered_team(story)


@pytest.mark.parametrize("promote", ["stack", "commit"])
def test_production_follows_the_order_after_staging(promote):
    async def story(teams):
        await teams.push(blog="v2", shop="v2")
        assert await teams.released(400) == {"blog": "v2", "shop": "v2"}
        for suffix in ("-staging", ""):
            blog, shop = (teams.manager.view.stored_releases(name + suffix)[-1] for name in ("blog", "shop"))
            assert 0 < blog.finished_at <= shop.created_at

    with_ordered_environments(story, f"promote: {promote}\nstacks: {{shop: {{needs: blog}}}}\n")
