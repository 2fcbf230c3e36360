"""The command in the notice of a newer image deploys that image in a stack from git."""

import asyncio
import re

import pytest

from tests.explore import virtual_cli
from tests.support.builders.live_manager import play
from tests.unit.manager.sources.builds.builds_support import BUILDER, FILES, SHOP, Project, image

OLD, NEW, NEWEST = (f"sha256:{digit * 64}" for digit in "123")


@pytest.fixture(autouse=True)
def virtual_time(monkeypatch):
    for target, replacement in virtual_cli.REPLACEMENTS.items():
        monkeypatch.setattr(target, replacement)


async def advised_commands(project):
    return re.findall("to update, run `stackd ([^`]*)`", await project.run("status", 0))


async def build_from(project, digest):
    (build,) = project.wanted()
    await project._record(build.key, digest, BUILDER, base_digests=(("python:3", digest),))
    await project.poll()


async def with_outdated_base(manager, builder):
    project = Project(manager)
    await project.add("main", builder=builder)
    await project.push(FILES)
    await build_from(project, OLD)
    manager.registry["python:3"] = NEW
    await manager.tags.check_for_updates()
    return project


def test_the_command_updates_a_service_and_later_commits_keep_its_image():
    async def story(manager):
        manager.registry["blog:1"] = OLD
        project = await Project(manager).start({".stackd.yaml": "build: true"})
        manager.registry["blog:1"] = NEW
        await manager.tags.check_for_updates()

        (command,) = await advised_commands(project)
        await project.run(command, 0)
        await project.push({"README.md": "new"})
        await project.run("sync main --wait", 0)

        assert project.view.specs[project.view.service_named("blog_web").spec].spec.container.digest == NEW
        assert await advised_commands(project) == []

    play(story)


def test_the_command_rebuilds_on_the_newer_base_even_if_the_tag_has_moved_again():
    async def story(manager):
        project = await with_outdated_base(manager, "host1")
        assert "Newer base image: python:3 (shop_web, shop_worker)" in await project.run("status shop", 0)

        (command,) = await advised_commands(project)
        running = asyncio.create_task(project.run(command, 0))
        await asyncio.sleep(10)
        await build_from(project, NEWEST)
        await running

        assert project.image() == image(NEWEST)
        assert await advised_commands(project) == []

    play(story)


def test_without_a_builder_the_command_builds_here_and_an_outage_keeps_the_notice():
    async def story(manager):
        project = await with_outdated_base(manager, "")
        manager.registry_errors["python:3"] = "unreachable"
        await manager.tags.bases.check(project.view, manager._ask)
        assert await advised_commands(project) == ["sync main --build --rebuild --wait --stack shop"]

    play(story)


def test_a_stack_that_was_rolled_back_gets_no_advice_to_rebuild():
    async def story(manager):
        project = await with_outdated_base(manager, "host1")
        await project.push({"shop/stack.yaml": SHOP + "  cache: {image: 'cache:1'}\n"})
        assert await advised_commands(project) == ["sync main --rebuild --wait --stack shop"]
        await project.run("rollback shop --yes", 0)
        assert "Newer base image" not in await project.run("status", 0)

    play(story)


def test_image_outdated_checks_the_bases_now():
    async def story(manager):
        project = await with_outdated_base(manager, "host1")
        assert "stackd sync main --rebuild --wait --stack shop" in await project.run("image outdated", 0)
        manager.registry_errors["python:3"] = "unreachable"
        assert "unknown: unreachable" in await project.run("image outdated shop", 1)

    play(story)
