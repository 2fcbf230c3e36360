"""An upgrade changes nothing for a stack that names `${STACKD_COMMIT}` or another service's image."""

import pytest

from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import RaiseLevel
from stackd.spec import build_order
from stackd.spec.load_context import LoadContext
from tests.explore import virtual_cli
from tests.support.builders.live_manager import play
from tests.unit.manager.sources.builds.builds_support import Project, image

IN_SERVICE = {"shop/stack.yaml": "services: {web: {build: ./src, environment: {RELEASE: '${STACKD_COMMIT:-dev}'}}}"}
IN_BUILD = {"shop/stack.yaml": "services: {web: {build: {context: ./src, args: [STACKD_COMMIT]}}}"}
ON_BASE = {
    "shop/stack.yaml": "services: {base: {build: ./base, profiles: [build]}, web: {build: ./src}}",
    "shop/base/Dockerfile": "FROM scratch",
    "shop/src/Dockerfile": "FROM shop-base",
}
each_stack = pytest.mark.parametrize("files", [IN_SERVICE, IN_BUILD, ON_BASE], ids=["service", "build", "base"])


@pytest.fixture
def version_1_3(monkeypatch):
    """Read files as stackd 1.3 did, until the test calls `undo`."""
    for name, value in virtual_cli.REPLACEMENTS.items():
        monkeypatch.setattr(name, value)
    with monkeypatch.context() as patches:
        patches.setattr(build_order, "base_images", lambda *_: [])
        patches.setattr(LoadContext, "is_from_git", False)
        yield patches


async def upgrade(project, version_1_3):
    version_1_3.undo()
    await project.poll()
    await project.execute(RaiseLevel(level=FEATURE_LEVEL))
    await project.poll()
    await project.push({"README": "new"})


@each_stack
@pytest.mark.parametrize("is_held", [False, True])
def test_neither_the_upgrade_nor_an_unrelated_commit_builds_or_replaces_anything(version_1_3, files, is_held):
    async def story(manager):
        project = await Project(manager).start(files, level=9)
        if is_held:
            await project.push({"shop/src/code": "2"})
            await project.build("2")
            await project.run("rollback shop --yes", 0)
            await project.poll()
        tasks = project.tasks()
        await upgrade(project, version_1_3)
        assert (project.wanted(), project.tasks(), project.image()) == ([], tasks, image("1"))

    play(story)


@each_stack
def test_new_code_is_deployed_while_the_managers_are_mixed(version_1_3, files):
    async def story(manager):
        project = await Project(manager).start(files, level=9)
        version_1_3.undo()
        await project.push({"shop/src/code": "2"})
        await project.build("2")
        assert project.image() == image("2")

    play(story)


def test_the_next_change_brings_the_id(version_1_3):
    async def story(manager):
        project = await Project(manager).start(IN_SERVICE, level=9)
        await upgrade(project, version_1_3)
        commit = await project.push({"shop/src/code": "2"})
        await project.build("2")
        assert project.view.specs[manager.service().spec].spec.container.env == (f"RELEASE={commit}",)

    play(story)


def test_the_next_change_of_the_base_builds_both(version_1_3):
    async def story(manager):
        project = await Project(manager).start(ON_BASE, level=9)
        await upgrade(project, version_1_3)
        await project.push({"shop/base/code": "2"})
        assert {build.subject for build in project.wanted()} == {"shop_base", "shop_web"}

    play(story)


def test_an_id_that_stays_empty_is_reported():
    async def story(manager):
        project = await Project(manager).start(level=9)
        await project.push({"blog/stack.yaml": "services: {web: {image: blog, command: run $STACKD_COMMIT}}"})
        (warning,) = project.view.source_statuses["main"].warnings
        assert "STACKD_COMMIT" in warning
        assert "next change" in warning

    play(story)
