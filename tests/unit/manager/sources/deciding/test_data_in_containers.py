"""A source asks before a commit gives up data in a container, and never gives it up to undo a change by hand."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from stackd.api.control.service import UPDATE, UpdateRequest
from stackd.base.errors import StackdError
from tests.support.builders.container_data import QUESTION, report_running, upgrade_node, write_data
from tests.support.builders.gated_source import GatedSource
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.managed_cluster import play_managed
from tests.support.builders.planned_source import PlannedSource, app
from tests.unit.manager.sources.builds.builds_support import Project

READS_MOTD = app("v1", "configs: [motd]") + "configs: {motd: {external: true}}"
DISPOSABLE = "x-stackd: {volumes: {disposable: [/var/shop/orders.db]}}"


def with_data(story, settings=""):
    async def main(manager):
        source = await GatedSource(manager).start(settings)
        await write_data(manager)
        await story(source)

    play(main)


def variables(manager):
    return manager.view.specs[manager.service().spec].spec.container.env


@pytest.mark.parametrize(
    "change",
    [app("v2"), app("v1", "environment: {LOG: debug}"), app("v1", "deploy: {replicas: 2}"), app("v1").replace("web", "app")],
)
def test_only_the_stack_with_the_data_waits_for_an_answer(change):
    async def story(source):
        before = source.manager.service()
        await source.change(shop=change, blog=app("v2"))
        assert "shop.yaml:2:3: shop_web keeps the database /var/shop/orders.db" in source.error.message
        assert source.manager.service() == before
        assert source.images()["blog"] == "v2"
        await source.change(shop=change.replace("{image", f"{{{DISPOSABLE}, image"))
        assert not source.error.message
        assert source.manager.view.service_named("shop_web") != before

    with_data(story)


def test_whole_commit_waits_if_errors_stop_it():
    async def story(source):
        await source.change(shop=app("v2"), blog=app("v2"))
        assert source.error.code == QUESTION
        assert (source.images()["shop"], source.images()["blog"]) == ("v1", "v1")

    with_data(story, "on_error: stop")


def test_plan_of_a_commit_asks_too():
    async def story(source):
        source.commit({"shop.yaml": app("v2")})
        plan = await source.plan()
        assert plan.skipped == ("shop",)
        assert any("/var/shop/orders.db" in warning.message for warning in plan.warnings)

    with_data(story)


def test_commit_goes_on_once_the_data_has_gone():
    async def story(source):
        await source.change(shop=app("v2"))
        await upgrade_node(source.manager)
        await report_running(source.manager, outside_data=())
        await source.poll()
        assert source.images()["shop"] == "v2"

    with_data(story)


def test_renamed_stack_asks_and_the_old_one_stays():
    async def story(source):
        before = source.manager.service()
        await source.change(shop=None, store=app("v1"))
        assert "under the name store_web" in source.error.message
        assert source.manager.service() == before
        assert "store" not in source.images()

    with_data(story)


def test_commits_that_keep_the_container_pass_although_its_tag_has_moved():
    async def story(source):
        tasks = source.manager.tasks()
        source.manager.registry["v1"] = "sha256:" + "2" * 64
        await source.change(blog=app("v2"))
        await source.change(shop=app("v1", "deploy: {labels: {team: sales}}"))
        assert not source.error.message
        assert source.manager.tasks() == tasks

    with_data(story)


@pytest.mark.parametrize(("content", "is_asked"), [("1", False), ("2", True)])
def test_commit_that_needs_a_build_asks_only_if_that_gives_another_image(content, is_asked):
    async def main(manager):
        project = await Project(manager).start()
        await write_data(manager)
        tasks = manager.tasks()
        await project.push({"shop/src/README": "news"})
        assert project.wanted()
        with pytest.raises(StackdError, match="keeps the database") if is_asked else nullcontext():
            await project.build(content)
        assert manager.tasks() == tasks

    play(main)


def test_new_content_of_a_config_asks_about_the_other_stacks_that_use_it():
    async def story(source):
        source.commit({"motd": "hello"})
        await source.change(texts=app() + "configs: {motd: {file: ./motd, name: motd}}", cart=READS_MOTD)
        await write_data(source.manager, name="cart_web")
        tasks = source.manager.tasks("cart_web")
        source.commit({"motd": "goodbye"})
        await source.poll()
        assert "cart_web keeps the database" in source.error.message
        assert source.manager.tasks("cart_web") == tasks

    with_data(story)


def test_cluster_file_asks_before_its_new_config_replaces_a_container():
    async def story(cluster):
        declared = "configs: {motd: {file: ./motd}}"
        await cluster.declare(declared, {"motd": "hello"})
        stacks = await PlannedSource(cluster.manager).add()
        await stacks.push({"shop.yaml": READS_MOTD})
        await write_data(cluster.manager)
        with pytest.raises(StackdError, match="shop_web keeps the database"):
            await cluster.declare(declared, {"motd": "goodbye"})

    play_managed(story)


async def changed_by_hand(manager):
    source = await GatedSource(manager).start()
    await manager.calls.call(UPDATE, UpdateRequest(name="shop_web", env_add=("LOG=debug",), override=True), ANN)
    await write_data(manager)
    return source


def test_sync_asks_before_it_undoes_a_change_by_hand_and_a_commit_to_another_stack_does_not():
    async def main(manager):
        source = await changed_by_hand(manager)
        await source.change(blog=app("v2"))
        assert not source.error.message
        with pytest.raises(StackdError, match="keeps the database"):
            await source.sync()
        assert variables(manager) == ("LOG=debug",)

    play(main)
