"""Tests of hotfixes whose code must be built, with the real `approve` command against a live manager."""

from __future__ import annotations

import asyncio

import pytest

from stackd.api.control.builds import PUSH_BUILD, PushBuildRequest
from stackd.api.control.plans import PLAN_SOURCE, PlanSourceRequest
from stackd.api.rpc.router import RpcRouter, handlers_of
from stackd.engine.admit.inputs import RecordBuildFailure, ReportClusterRestore, SuspendSource
from stackd.engine.state.images.built_images import expired_built_images
from stackd.engine.state.values import SYSTEM
from stackd.manager.auth.authorization import Authorizer
from stackd.manager.builds.handlers import BuilderHandlers
from stackd.manager.builds.progress import BuildProgress
from stackd.manager.images.retention import retained_images
from stackd.manager.sources.handlers.hotfixes import HotfixHandlers
from stackd.manager.sources.handlers.plans import PlanHandlers
from tests.explore import virtual_cli
from tests.support.builders.live_manager import ANN, at_once, play
from tests.unit.manager.sources.builds.builds_support import BUILDER, DEPLOYER, image, pipeline

TESTED = image("1", "shop-staging")


@pytest.fixture(autouse=True)
def _virtual_commands(monkeypatch):
    for name, value in virtual_cli.REPLACEMENTS.items():
        monkeypatch.setattr(name, value)


def with_hotfix(story, builder="host1"):
    """Run a story with a project, and the command that deploys a branch with other code."""

    async def main(manager):
        project = await pipeline(manager, "promote: stack,", builder=builder)
        source = project.sources["main"]
        project.progress = BuildProgress()
        own = handlers_of(
            HotfixHandlers(manager.writer, source.planner, source.deployer()),
            PlanHandlers(manager.writer, source.planner, at_once, manager.look),
            BuilderHandlers(lambda: project.view, None, project.progress),
        )
        project.calls = RpcRouter({**project.handlers, **own}, access=Authorizer(lambda: project.view))
        project.hotfix = await source.branch("hotfix", {"shop/src/code": "2"})
        await story(project, f"approve main --stack shop --ref {project.hotfix} --yes")

    play(main)


async def started(project, line, code):
    command = asyncio.create_task(project.run(line, code))
    await project.poll(5)
    return command


def test_a_hotfix_is_built_after_its_plan_and_then_deployed_until_it_is_merged():
    async def story(project, approve):
        plan = await project.calls.call(
            PLAN_SOURCE, PlanSourceRequest(source="main", stacks=("shop",), hotfix=project.hotfix), ANN
        )
        assert "the build of shop_web" in plan.deferred[0]
        assert not project.wanted()
        command = await started(project, f"{approve} --plan {plan.digest}", 0)
        (build,) = project.wanted()
        log = project.progress.open(build.key)
        log.activity = "building"
        log.add(["compiling"], 1)
        await project.push({"blog/note": "a commit arrives meanwhile"})
        assert [build.hotfix for build in project.wanted()] == [project.hotfix]
        assert project.image() == TESTED
        await project.run_builder("fix")
        assert "shop | compiling" in await command
        assert project.image() == project.image("shop_worker") == image("fix")
        await project.push({"shop/src/code": "2"})
        await project.build("merged", "staging")
        await project.poll(700)
        assert project.image() == image("fix")
        await project.run("approve main --stack shop --yes", 0)
        assert project.image() == image("merged", "shop-staging")

    with_hotfix(story)


def test_a_failed_build_changes_nothing_and_the_command_tries_it_again():
    async def story(project, approve):
        tasks = project.tasks()
        command = await started(project, approve, 5)
        await project.fail_builder()
        assert "no such file" in await command
        await project.poll()
        assert not project.wanted()
        assert project.tasks() == tasks
        await project.run("sync main --wait", 0)
        command = await started(project, approve, 0)
        await project.run_builder("fix")
        await command
        assert project.image() == image("fix")

    with_hotfix(story)


def test_without_a_builder_only_an_admin_supplies_the_image_as_the_hint_says():
    async def story(project, approve):
        assert "`stackd sync main --build`" in await project.run(approve, 3)
        (build,) = project.wanted()
        assert not await project.build("evil", user=DEPLOYER)
        push = project.calls.call(PUSH_BUILD, PushBuildRequest(build=build.key, content="evil"), DEPLOYER)
        assert await project.refusal(push) == "build.untrusted"
        assert await project.build("fix")
        assert project.image() == TESTED
        assert not expired_built_images(project.view, retained_images(project.view))
        await project.run(approve, 0)
        assert project.image() == image("fix")

    with_hotfix(story, builder="")


def test_a_hotfix_takes_the_image_that_staging_has_of_its_code():
    async def story(project, approve):
        await project.push({"shop/src/code": "2", "README": "merged"})
        await project.build("2", "staging")
        assert project.image() == TESTED
        await project.run(approve, 0)
        assert project.image() == image("2", "shop-staging")

    with_hotfix(story, builder="")


def test_a_hotfix_goes_on_with_the_existing_image_of_an_inactive_base_that_fails():
    async def story(project, approve):
        files = {
            "shop/stack.yaml": "services: {base: {build: ./base, profiles: [ci]}, web: {build: ./src}}",
            "shop/base/Dockerfile": "FROM scratch",
            "shop/src/Dockerfile": "FROM shop-base",
        }
        other = await project.sources["main"].branch("other", files)
        command = await started(project, approve.replace(project.hotfix, other), 0)
        (base,) = (build for build in project.wanted() if build.fallback_images)
        await project.execute(
            RecordBuildFailure(build=base.key, attempt=0, error="broken", principal=BUILDER, existing_images=("shop-base",))
        )
        await project.poll(5)
        await project.run_builder("fix")
        await command
        assert project.image() == image("fix")

    with_hotfix(story)


def test_another_hotfix_or_a_suspension_ends_the_wait():
    async def story(project, approve):
        first = await started(project, approve, 3)
        other = await project.sources["main"].branch("other", {"shop/src/code": "3"})
        second = await started(project, approve.replace(project.hotfix, other), 3)
        assert "another hotfix has replaced it" in await first
        assert [build.hotfix for build in project.wanted()] == [other]
        await project.execute(SuspendSource(name="main", principal=SYSTEM))
        assert "is suspended" in await second
        assert not project.wanted()
        assert project.image() == TESTED

    with_hotfix(story)


def test_the_request_of_an_abandoned_hotfix_is_forgotten(monkeypatch):
    monkeypatch.setattr("stackd.engine.admit.commands.images.builds.HOTFIX_REQUEST_NS", 100 * 10**9)

    async def story(project, approve):
        assert "run the command again" in await project.run(f"{approve} --timeout 5s", 4)
        assert project.wanted()
        await project.poll()
        await project.push({"README": "later"})
        assert not project.wanted()

    with_hotfix(story)


def test_a_restored_cluster_builds_a_hotfix_again_when_it_is_approved_again():
    async def story(project, approve):
        for content in ("fix", "fix again"):
            command = await started(project, approve, 0)
            await project.run_builder(content)
            await command
            assert project.image() == image(content)
            await project.execute(ReportClusterRestore())
            await project.poll()

    with_hotfix(story)


def test_a_rehearsal_of_a_branch_with_unbuilt_code_is_refused_by_name():
    async def story(project, approve):
        staging = project.sources["staging"]
        await staging.branch("feature", {"shop/src/code": "2"})
        assert await project.refusal(staging.planner.state_after("staging", "feature", "shop-staging")) == "plan.refused"
        assert not project.wanted("staging")
        await staging.branch("notes", {"README": "x"})
        assert await staging.planner.state_after("staging", "notes", "shop-staging")

    with_hotfix(story)


def test_a_build_follows_its_files_to_another_directory():
    async def story(project, approve):
        moved = {
            "shop/src/code": None,
            "shop/src/Dockerfile": None,
            "shop/app/code": "1",
            "shop/app/Dockerfile": "FROM scratch",
        }
        await project.push(moved | {"shop/stack.yaml": "services: {web: {build: ./app}}"})
        assert not project.waits("staging")
        builds = project.view.builds.values()
        assert {build.recipe.context for build in builds if build.source == "staging"} == {"shop/app"}

    with_hotfix(story)
