"""A failed stack costs the others of its commit, and later commits, nothing, unless they share a `revert_group`."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from stackd.base.errors import SpecErrors
from stackd.gitops.settings.file import read_settings
from stackd.manager.notify.pending import statuses_due
from stackd.notify.commit_status import Outcome
from tests.support.builders.planned_source import PAUSES, app
from tests.unit.manager.builds.runner_support import with_builder
from tests.unit.manager.sources.promotion.stack_promotion_support import BY_STACK, with_teams

pytestmark = pytest.mark.slow

TOGETHER = "revert_group: all\n"
ADVICE = "the revert of shop also took back blog"

MOVABLE = {
    "port": ("ports: ['8080:80']", ""),
    "host": ("x-stackd: {route: 'example.org:80'}", ""),
    "label": ("deploy: {labels: {traefik.http.routers.r.rule: 'Host(`example.org`)'}}", ""),
    "volume": ("volumes: ['data:/data']", "volumes: {data: {name: data}}\n"),
}


def images(team):
    return team.source.images()["shop"], team.source.images()["blog"]


async def approve(team):
    await team.run("approve main --yes")
    await team.run("sync main")
    await asyncio.sleep(60)


def newest_status(team):
    view = team.manager.view
    posted = {status.commit: status.outcome for status, _ in statuses_due(view, view.sources["main"], (), view.now)}
    return posted[view.source_statuses["main"].seen]


def app_with(what, image):
    keys, top = MOVABLE[what]
    return app(image, keys) + top


@pytest.mark.parametrize("reverts", [True, False])
def test_only_the_commit_that_breaks_a_stack_fails(tell, reverts):
    async def story(team):
        breaking = await team.commit(shop=app("bad"), blog=app("app:2"))
        assert "revert_group" not in await team.wait(breaking, 6)
        await asyncio.sleep(60)
        assert images(team) == ("app:1", "app:2")
        assert newest_status(team) is not Outcome.DONE
        await team.wait(breaking, 0, "--stack blog")
        later = [await team.commit()]
        await team.wait(later[0], 0)
        assert newest_status(team) is Outcome.DONE
        later.append(await team.commit(blog=app("app:3")))
        await team.wait(later[1], 0)
        assert images(team) == ("app:1", "app:3")
        await team.wait(breaking, 6)
        states = {row["commit"]: row["ending"]["state"] for row in (await team.read("history"))["items"]}
        assert [states[commit] for commit in later] == ["converged", "converged"]
        assert newest_status(team) is Outcome.DONE

    tell(story, reverts=reverts)


@pytest.mark.parametrize(("shop", "code"), [(app("bad", PAUSES), 5), ("services: {web: {imgae: x}}", 1)], ids=["fails", "typo"])
@pytest.mark.parametrize("key", ["", TOGETHER])
def test_a_commit_that_changes_no_stack_is_not_judged_by_an_independent_one(tell, shop, code, key):
    async def story(team):
        await team.wait(await team.commit(shop=shop), code)
        await team.wait(await team.commit(), code if key else 0)

    tell(story, key)


@pytest.mark.parametrize(("group", "code"), [("alone", 0), ("all", 5)])
def test_stopped_stack_fails_the_wait_for_a_commit_without_changes_only_if_it_decides_it(tell, group, code):
    async def story(team):
        await team.run("stop shop", 0)
        await team.push(shop=app("app:2"))
        await team.commit(blog=app("app:2", "deploy: {update_config: {monitor: 2m}}"))
        await team.run("sync main", 0)
        await team.commit()
        await team.run("sync main --wait", code)

    tell(story, TOGETHER + f"stacks: {{shop: {{revert_group: {group}}}}}")


@pytest.mark.parametrize(
    ("settings", "blog", "wiki"),
    [
        ("{}", "app:2", "app:2"),
        (TOGETHER, "app:1", "app:1"),
        (TOGETHER + "stacks: {shop: {revert_group: alone}}", "app:2", "app:2"),
        (TOGETHER + "stacks: {blog: {revert_group: alone}}", "app:2", "app:1"),
        ("stacks: {shop: {revert_group: store}, wiki: {revert_group: store}}", "app:2", "app:1"),
        ("stacks: {shop: {revert_group: all}, blog: {revert_group: all}}", "app:1", "app:2"),
        (TOGETHER + "stacks: {shop: {revert_group: blog}, blog: {revert_group: alone}}", "app:2", "app:2"),
    ],
)
def test_stacks_return_with_those_of_their_group(tell, settings, blog, wiki):
    async def story(team):
        await team.push(wiki=app())
        await team.push(shop=app("bad"), blog=app("app:2"), wiki=app("app:2"))
        assert team.source.images() == {"shop": "app:1", "blog": blog, "wiki": wiki}
        await team.wait(await team.commit(shop=app("app:2")), 0)
        assert set(team.source.images().values()) == {"app:2"}

    tell(story, settings, reverts=True)


def test_pushes_in_one_poll_are_reverted_separately(tell):
    async def story(team):
        healthy = await team.commit(blog=app("app:2"))
        breaking = await team.commit(shop=app("bad"))
        await team.wait(breaking, 6)
        await team.wait(healthy, 0)
        assert images(team) == ("app:1", "app:2")

    tell(story, reverts=True)


def test_a_failed_build_fails_only_its_own_commit():
    async def story(project, _builder):
        breaking = await project.push({".stackd.yaml": "build: true\n", "shop/src/code": "2"})
        await asyncio.sleep(60)
        later = await project.push({"README": "text"})
        await project.run(f"sync main --wait --commit {later}", 0)
        await project.run(f"sync main --wait --commit {breaking}", 5)

    with_builder(story)


def test_two_failed_stacks_are_reverted_and_repaired_separately(tell):
    async def story(team):
        await team.wait(await team.commit(shop=app("bad"), blog=app("bad")), 6)
        assert images(team) == ("app:1", "app:1")
        await team.wait(await team.commit(blog=app("app:2")), 0)
        assert images(team) == ("app:1", "app:2")

    tell(story, reverts=True)


@pytest.mark.parametrize("what", MOVABLE)
@pytest.mark.parametrize(("shop", "blog"), [("bad", "app:2"), ("app:2", "bad")], ids=["giver", "taker"])
def test_stacks_return_together_if_something_has_moved_between_them(tell, what, shop, blog):
    async def story(team):
        await team.push(shop=app_with(what, "app:1"), wiki=app())
        await team.wait(await team.commit(shop=app(shop), blog=app_with(what, blog), wiki=app("app:2")), 6)
        assert team.source.images() == {"shop": "app:1", "blog": "app:1", "wiki": "app:2"}
        fixed = {"shop": app("app:2")} if shop == "bad" else {"blog": app_with(what, "app:2")}
        await team.wait(await team.commit(**fixed), 0)
        assert images(team) == ("app:2", "app:2")

    tell(story, reverts=True)


@pytest.mark.parametrize("taker", ["blog", "shop"], ids=["another stack", "the same stack"])
def test_a_release_is_reverted_at_once_if_the_failed_service_has_given_its_port_away(tell, taker):
    async def story(team):
        await team.push(shop=app_with("port", "app:1"))
        files = {"shop": app("bad"), "blog": app()}
        files[taker] += "  proxy: {image: 'app:2', ports: ['8080:80']}\n"
        await team.wait(await team.commit(**files), 6, "--timeout 60s")
        await asyncio.sleep(30)
        assert team.manager.view.service_named(f"{taker}_proxy") is None
        assert images(team) == ("app:1", "app:1")

    tell(story)


def test_a_volume_that_both_stacks_keep_does_not_link_them(tell):
    async def story(team):
        await team.push(shop=app_with("volume", "app:1"))
        await team.push(shop=app_with("volume", "bad"), blog=app_with("volume", "app:2"))
        assert images(team) == ("app:1", "app:2")

    tell(story, reverts=True)


@pytest.mark.parametrize(("content", "owner"), [("old", "app:2"), ("new", "app:1")])
def test_the_owner_of_a_config_returns_with_its_user_only_if_the_content_is_new(tell, content, owner):
    def stacks(blog, shop, content):
        return {
            "blog": app(blog, "configs: [site]") + f"configs: {{site: {{name: site, content: {content}}}}}",
            "shop": app(shop, "configs: [site]") + "configs: {site: {external: true}}",
        }

    async def story(team):
        await team.push(**stacks("app:1", "app:1", "old"))
        await team.push(**stacks("app:2", "bad", content))
        assert images(team) == ("app:1", owner)

    tell(story, reverts=True)


def test_a_renamed_stack_that_fails_returns_under_its_old_name(tell):
    async def story(team):
        await team.push(shop=None, store=app("bad"), blog=app("app:2"))
        assert team.source.images() == {"shop": "app:1", "blog": "app:2"}

    tell(story, reverts=True)


def test_a_removal_stands_when_another_stack_fails(tell):
    async def story(team):
        await team.push(shop=app("bad"), blog=None)
        assert team.source.images() == {"shop": "app:1"}

    tell(story, reverts=True)


def test_stacks_that_have_waited_for_one_approval_fail_alone(tell):
    async def story(team):
        await team.push(shop=app("bad"), blog=app("app:2"))
        await approve(team)
        assert images(team) == ("app:1", "app:2")

    tell(story, "stacks: {shop: {approval: manual}, blog: {approval: manual}}", reverts=True)


def test_a_commit_that_changes_no_stack_does_not_wait_with_an_independent_one(tell):
    async def story(team):
        waiting = await team.commit(shop=app("app:2"))
        await team.wait(waiting, 3)
        await team.wait(await team.commit(), 0)
        await team.wait(waiting, 3)
        assert images(team) == ("app:1", "app:1")
        await approve(team)
        await team.wait(waiting, 0)

    tell(story, "stacks: {shop: {approval: manual}}")


@pytest.mark.parametrize(
    ("settings", "is_named"), [(TOGETHER, True), ("revert_group: store", False), ("", False)], ids=["all", "group", "alone"]
)
def test_a_revert_that_takes_back_a_healthy_stack_names_the_key(tell, settings, is_named):
    async def story(team):
        said = await team.wait(await team.commit(shop=app("bad"), blog=app("app:2")), 6)
        assert (ADVICE in said, "`revert_group: alone`" in said) == (is_named, is_named)

    tell(story, settings, reverts=True)


@pytest.mark.parametrize(
    ("settings", "released"),
    [
        ("", {"blog": "v2", "mail": "v2"}),
        (TOGETHER + "stacks: {blog: {revert_group: alone}}\n", {"blog": "v2"}),
        (TOGETHER, {}),
    ],
)
@pytest.mark.parametrize("on_failure", ["revert", "keep"])
def test_a_stack_is_promoted_without_one_that_has_failed_on_staging(settings, released, on_failure):
    async def story(teams):
        await teams.push(shop="bad", blog="v2", mail="v2")
        assert await teams.released() == released
        await teams.push(shop="v2")
        assert await teams.released() == {"shop": "v2", "blog": "v2", "mail": "v2"}

    with_teams(story, f"{BY_STACK}{settings}on_failure: {on_failure}\n")


def test_stacks_are_promoted_together_if_a_volume_moves_between_them():
    def with_data(image):
        return app(image, "volumes: ['data:/data']") + "volumes: {data: {name: 'data-${STACKD_ENVIRONMENT}'}}\n"

    async def story(teams):
        await teams.push({"blog.yaml": with_data("v1")})
        await teams.released()
        await teams.push({"shop.yaml": with_data("bad")}, blog="v2", mail="v2")
        assert await teams.released() == {"mail": "v2"}

    with_teams(story, BY_STACK)


@pytest.mark.parametrize(
    ("settings", "option", "blog"),
    [
        ("{}", "", "app:2"),
        ("{}", "--revert-group all", "app:1"),
        (TOGETHER, "", "app:1"),
        (TOGETHER, "--revert-group alone", "app:2"),
    ],
)
def test_apply_has_the_same_choice(tell, tmp_path, monkeypatch, settings, option, blog):
    monkeypatch.chdir(tmp_path)
    Path(".stackd.yaml").write_text(settings)

    async def apply(team, code, **versions):
        for stack, image in versions.items():
            Path(f"{stack}.yaml").write_text(app(image))
        return await team.run(f"apply -f . --on-failure revert {option}", code)

    async def story(team):
        await apply(team, 0, store="app:1", news="app:1")
        await asyncio.sleep(60)
        said = await apply(team, 6, store="bad", news="app:2")
        assert ("--revert-group alone" in said) == (blog == "app:1")
        view = team.manager.view
        running = [view.specs[view.service_named(name).spec].spec.container.image for name in ("store_web", "news_web")]
        assert running == ["app:1", blog]

    tell(story)


@pytest.mark.parametrize("value", ["''", "true", "[shop]", "'a b'", "a/b"])
def test_an_invalid_group_is_an_error(value):
    with pytest.raises(SpecErrors, match="revert_group"):
        read_settings(f"revert_group: {value}".encode())


def test_every_commit_is_judged_by_the_only_stack_of_a_source(tell):
    async def story(team):
        await team.push(blog=None)
        await team.wait(await team.commit(shop=app("bad")), 6)
        await team.wait(await team.commit(), 6)
        assert newest_status(team) is not Outcome.DONE

    tell(story)
