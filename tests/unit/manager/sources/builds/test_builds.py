"""Tests of commits that wait for their builds, with real commands against a live manager."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from stackd.api.control.builds import FAIL_BUILD, PUSH_BUILD, FailBuildRequest, PushBuildRequest
from stackd.api.control.plans import PlanSourceRequest
from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from stackd.engine.admit.inputs import (
    PutSource,
    RegisterNode,
    RemoveSource,
    ReportClusterRestore,
    SetImages,
    SuspendSource,
    UpdateCluster,
)
from stackd.engine.state.images import built_images
from stackd.engine.state.images.built_images import expired_built_images
from stackd.engine.state.values import SYSTEM, PushedImage
from stackd.engine.state.volumes.restore_history import data_history
from stackd.manager.images.retention import retained_images
from tests.explore import virtual_cli
from tests.support.builders.engine import a_node
from tests.support.builders.live_manager import ANN, NODE, play
from tests.support.builders.planned_source import app
from tests.unit.manager.auth.stack_limits_support import CI
from tests.unit.manager.sources.builds.builds_support import BUILDER, DEPLOYER, FILES, SHOP, Project, image, pipeline


@pytest.fixture(autouse=True)
def _virtual_commands(monkeypatch):
    for name, value in virtual_cli.REPLACEMENTS.items():
        monkeypatch.setattr(name, value)


def test_code_and_file_arrive_as_one_release_while_another_stack_goes_ahead():
    async def story(manager):
        project = await Project(manager).start()
        assert project.image() == project.image("shop_worker") == image("1")
        changed = SHOP.replace("{build", "{command: new-script, build")
        commit = await project.push({"shop/src/code": "2", "shop/stack.yaml": changed, "blog/stack.yaml": app("blog:2")})
        assert (project.image(), project.image("blog_web")) == (image("1"), "blog:2")
        assert not project.view.specs[manager.service().spec].spec.container.command
        assert "stackd sync main --build" in await project.run(f"sync main --wait --commit {commit}", 3)
        assert "stackd sync main --build" in await project.run("sync main --wait", 3)
        await project.run("sync main --wait --stack blog", 0)
        status = await project.calls.call(STATUS, Empty(), ANN)
        assert status.health == "healthy"
        assert {stack.name: stack.sync for stack in status.stacks} == {"blog": "synced", "shop": "out-of-sync"}
        assert await project.build("2") == ["shop_web, shop_worker"]
        assert project.image() == project.image("shop_worker") == image("2")
        assert [release.label for release in project.view.stored_releases("shop")][1:] == [commit]
        await project.run(f"sync main --wait --commit {commit}", 0)

    play(story)


def test_only_a_changed_context_is_built_and_the_same_content_replaces_no_task():
    async def story(manager):
        project = await Project(manager).start()
        await project.push({"README": "x", "shop/stack.yaml": SHOP + "  cache: {image: redis}\n"})
        assert project.image("shop_cache")
        assert not project.waits()
        tasks = project.tasks()
        commit = await project.push({"shop/src/notes": "not copied"})
        assert await project.build("1")
        assert project.tasks() == tasks
        await project.run(f"sync main --wait --commit {commit}", 0)

    play(story)


def test_a_newer_commit_supersedes_a_waiting_build_and_a_revert_needs_none():
    async def story(manager):
        project = await Project(manager).start()
        await project.push({"shop/src/code": "2"})
        (old,) = project.wanted()
        newest = await project.push({"shop/src/code": "3"})
        assert [build.commit for build in project.wanted()] == [newest]
        late = project.calls.call(PUSH_BUILD, PushBuildRequest(build=old.key, content="2"), ANN)
        assert await project.refusal(late) == "build.unwanted"
        await project.build("3")
        await project.push({"shop/src/code": "1", "README": "reverted"})
        assert project.image() == image("1")

    play(story)


def test_a_commit_for_another_stack_is_not_judged_by_an_earlier_failed_build():
    async def story(manager):
        project = await Project(manager).start(builder="host1")
        await project.push({"shop/src/code": "broken"})
        await project.fail_builder()
        other = await project.push({"blog/stack.yaml": app("blog:2")})
        await project.run(f"sync main --wait --commit {other}", 0)
        await project.fail_builder()
        await project.run(f"sync main --wait --commit {other}", 0)
        assert "the build of shop_web, shop_worker has failed" in await project.run("sync main --wait", 5)
        await project.run("sync main --retry --stack shop --timeout 5s", 4)
        await project.run_builder("2")
        assert project.image() == image("2")

    play(story)


@pytest.mark.parametrize("names_commit", [False, True])
def test_a_failed_build_changes_nothing_shows_its_last_lines_and_can_be_retried(names_commit):
    async def story(manager):
        project = await Project(manager).start(builder="host1")
        tasks = project.tasks()
        commit = await project.push({"shop/src/code": "2"})
        option = f"--commit {commit}" if names_commit else ""
        waiting = asyncio.create_task(project.run(f"sync main --wait {option}", 5))
        await asyncio.sleep(30)
        await project.fail_builder()
        output = await waiting
        assert "no such file" in output
        assert "stackd sync main --retry" in await project.run("why shop", 0)
        (problem,) = (await project.calls.call(STATUS, Empty(), ANN)).problems
        assert (problem.stack, problem.evidence) == ("shop", ("no such file",))
        assert project.tasks() == tasks
        retrying = asyncio.create_task(project.run(f"sync main --retry {option}", 0))
        await asyncio.sleep(30)
        await project.run_builder("2")
        await retrying
        assert project.image() == image("2")

    play(story)


def test_a_plan_names_the_build_and_asks_for_none():
    async def story(manager):
        project = await Project(manager).start(builder="host1")
        source = project.sources["main"]
        await source.branch("feature", {"shop/src/code": "2"})
        before = list(project.view.builds.values())
        plan = await source.planner.plan(PlanSourceRequest(source="main", ref="feature"), values=False)
        assert plan.changes
        assert "the build of shop_web, shop_worker" in plan.deferred[0]
        assert list(project.view.builds.values()) == before
        assert not project.wanted()
        assert not (await source.plan()).changes

    play(story)


def test_a_rollback_builds_nothing_and_holds_past_a_commit_with_the_same_image():
    async def story(manager):
        project = await Project(manager).start(builder="host1")
        await project.push({"shop/src/code": "2"})
        await project.run_builder("2")
        await project.run("rollback shop --yes", 0)
        await project.poll()
        assert project.image() == image("1")
        assert not project.wanted()
        await project.push({"shop/src/notes": "not copied"})
        await project.run_builder("2")
        assert project.image() == image("1")
        await project.push({"shop/src/code": "3"})
        await project.run_builder("3")
        assert project.image() == image("3")

    play(story)


@pytest.mark.parametrize(("target", "in_the_end"), [("shop", "3"), ("", "1")])
def test_a_rollback_works_while_a_build_is_awaited_and_only_that_of_a_source_keeps_the_commit_out(target, in_the_end):
    async def story(manager):
        project = await Project(manager).start(builder="host1")
        await project.push({"shop/src/code": "2"})
        await project.run_builder("2")
        await project.push({"shop/src/code": "3"})
        await project.run(f"rollback {target} --yes", 0)
        await project.poll()
        assert project.image() == image("1")
        await project.run_builder("3")
        assert project.image() == image(in_the_end)

    play(story)


def test_a_rebuild_does_not_bring_back_code_that_was_rolled_back():
    async def story(manager):
        project = await Project(manager).start(builder="host1")
        await project.push({"shop/src/code": "2"})
        await project.run_builder("2")
        await project.run("rollback shop --yes", 0)
        assert "it was rolled back" in await project.run("sync main --rebuild", 3)
        assert await project.refusal(project.build("2 again", is_rebuild=True)) == "build.held"
        await project.push({"shop/src/code": "1", "README": "reverted"})
        await project.build("patched", is_rebuild=True)
        assert project.image() == image("patched")

    play(story)


def test_an_image_that_arrives_during_a_suspension_is_deployed_only_after_it():
    async def story(manager):
        project = await Project(manager).start(builder="host1")
        await project.push({"shop/src/code": "2"})
        (build,) = project.wanted()
        await project.execute(SuspendSource(name="main", principal=SYSTEM))
        await project._record(build.key, "2", BUILDER)
        assert await project.refusal(project.poll()) == "source.suspended"
        assert project.image() == image("1")
        await project.execute(SuspendSource(name="main", principal=SYSTEM, resume=True))
        await project.poll()
        assert project.image() == image("2")

    play(story)


def test_old_images_go_but_not_those_of_the_next_rollbacks(monkeypatch):
    monkeypatch.setattr(built_images, "HISTORY_IMAGES_KEPT", 1)

    async def story(manager):
        project = await Project(manager).start()
        for code in "23456":
            await project.push({"shop/src/code": code})
            await project.build(code)
        expired = expired_built_images(project.view, retained_images(project.view))
        assert expired == [image("1"), image("2")]
        await project.execute(SetImages(removed=tuple(expired), principal=SYSTEM))
        assert "no longer has its built image" in await project.run("rollback shop --to 1 --yes", 3)
        await project.run("rollback shop --yes", 0)
        await project.push({"shop/src/code": "1", "README": "reverted"})
        assert project.waits() == [("shop", "build")]

    play(story)


def test_a_rebuild_makes_a_new_release_and_a_failed_one_does_not_hold_up_the_next_commit():
    async def story(manager):
        project = await Project(manager).start()
        assert "--build --rebuild" in await project.run("sync main --rebuild", 3)
        await project.build("patched", is_rebuild=True)
        assert project.image() == image("patched")
        assert len(project.view.stored_releases("shop")) == 2
        await project.execute(
            PutSource(source=replace(project.view.sources["main"], builder="host1"), principal=SYSTEM, with_credentials=True)
        )
        await project.run("sync main --rebuild", 0)
        assert [build.is_rebuild for build in project.wanted()] == [True]
        await project.fail_builder()
        await project.run("sync main --wait", 5)
        await project.push({"shop/stack.yaml": SHOP + "  cache: {image: redis}\n"})
        assert project.image("shop_cache")
        assert project.image() == image("patched")

    play(story)


def test_a_stack_is_approved_after_its_build_and_again_after_another_image():
    async def story(manager):
        project = await Project(manager).start({".stackd.yaml": "{build: true, stacks: {shop: {approval: manual}}}"})
        assert project.waits() == [("shop", "approval")]
        assert image("1") in " ".join((await project.sources["main"].plan()).deferred)
        await project.approve()
        assert project.image() == image("1")
        assert any(event.kind == "build.approved" and image("1") in event.message for event in project.view.events.values())
        await project.build("other", user=DEPLOYER, is_rebuild=True)
        assert project.image() == image("1")
        assert project.waits() == [("shop", "approval")]
        await project.approve()
        await project.push({"shop/src/code": "2"})
        await project.approve()
        await project.build("unseen", user=DEPLOYER)
        assert project.image() == image("other")
        assert project.waits() == [("shop", "approval")]

    play(story)


def test_a_builder_gets_only_approved_commits_and_a_users_image_needs_an_approval_after_it():
    async def story(manager):
        project = await Project(manager).start(needs_approval=True, builder="host1")
        await project.approve()
        assert project.image() == image("1")
        await project.push({"shop/src/code": "2"})
        assert not project.wanted()
        await project.approve()
        await project.run_builder("2")
        assert project.image() == image("2")
        await project.push({"shop/src/code": "3", "blog/stack.yaml": app("blog:2")})
        await project.approve()
        await project.build("unseen", user=DEPLOYER)
        assert project.image() == image("2")
        assert project.waits() == [("", "approval")]
        await project.approve()
        assert project.image() == image("unseen")

    play(story)


def test_a_suspended_source_wants_no_build_and_a_removed_one_leaves_none():
    async def story(manager):
        project = await Project(manager).start(builder="host1")
        await project.push({"shop/src/code": "2"})
        await project.execute(SuspendSource(name="main", principal=SYSTEM))
        assert not project.wanted()
        await project.execute(RemoveSource(name="main", principal=SYSTEM))
        assert not project.view.builds
        assert not expired_built_images(project.view, retained_images(project.view))

    play(story)


def test_a_source_with_signers_runs_only_the_images_of_admins_and_its_builder():
    async def story(manager):
        project = await Project(manager).start()
        await project.push({"shop/src/code": "2"})
        await project.build("2", user=DEPLOYER)
        signed = replace(project.view.sources["main"], signers="ann ssh-ed25519 AAAA")
        await project.execute(PutSource(source=signed, principal=SYSTEM, with_credentials=True))
        await project.poll()
        (build,) = project.wanted()
        assert await project.refusal(project.build("evil", user=DEPLOYER)) == "build.untrusted"
        direct = project._record(build.key, "evil", DEPLOYER.principal, DEPLOYER.role)
        assert await project.refusal(direct) == "build.untrusted"
        await project.run_builder("3")
        assert project.image() == image("3")
        replaced = (PushedImage(name=image("3"), content="evil", size_bytes=1, pushed_at=1),)
        assert await project.refusal(project.execute(SetImages(images=replaced, principal=SYSTEM))) == "image.name.reserved"

    play(story)


def test_a_limited_user_builds_only_their_own_stacks():
    async def story(manager):
        project = Project(manager)
        await project.add("main")
        await project.push(FILES | {"blog/stack.yaml": "services: {web: {build: .}}", "blog/Dockerfile": "FROM scratch"})
        assert await project.build("1", user=CI) == ["shop_web, shop_worker"]
        assert project.image() == image("1")
        (blog,) = project.wanted()
        push = project.calls.call(PUSH_BUILD, PushBuildRequest(build=blog.key, content="evil"), CI)
        assert await project.refusal(push) == "policy.limit"
        fail = project.calls.call(FAIL_BUILD, FailBuildRequest(build=blog.key, attempt=0, error="x"), CI)
        assert await project.refusal(fail) == "policy.limit"

    play(story)


def test_a_deployer_cannot_supply_the_image_of_a_service_with_more_host_access():
    async def story(manager):
        project = await Project(manager).start(allowed=("host",))
        await project.execute(UpdateCluster(principal=SYSTEM, allow=("/srv",), disallow=("host",)))
        await project.push({"shop/src/code": "2"})
        assert await project.build("2", user=DEPLOYER)
        await project.push({"shop/src/code": "3", "shop/stack.yaml": SHOP.replace("{build", "{volumes: ['/etc:/x'], build")})
        assert (await project.refusal(project.build("3", user=DEPLOYER))).startswith("policy.")
        assert await project.build("3")

    play(story)


def test_a_restored_cluster_wants_the_images_that_it_has_lost():
    async def story(manager):
        project = await Project(manager).start(builder="host1")
        tasks = project.tasks()
        await project.execute(ReportClusterRestore())
        await project.poll()
        assert [build.is_rebuild for build in project.wanted()] == [False]
        await project.run_builder("1")
        assert not project.waits()
        assert project.tasks() == tasks
        assert project.view.cluster.images[0].pushed_at >= data_history(project.view).restored_at

    play(story)


@pytest.mark.parametrize("target", ["shop", ""])
def test_code_that_was_rolled_back_stays_out_when_a_restored_cluster_builds_it_again(target):
    async def story(manager):
        project = await Project(manager).start(builder="host1")
        await project.push({"shop/src/code": "2"})
        await project.run_builder("2")
        await project.run(f"rollback {target} --yes", 0)
        await project.execute(ReportClusterRestore())
        await project.push({"README": "unrelated"})
        await project.run_builder("2 without a cache")
        assert project.image() == image("1")
        await project.run("sync main --stack shop --retry", 0)
        await project.poll()
        assert project.image() == image("2 without a cache")

    play(story)


@pytest.mark.parametrize("settings", ["", "promote: stack,"])
def test_a_promotion_takes_the_image_that_staging_ran_and_a_rebuild_once_it_has_passed(settings):
    async def story(manager):
        project = await pipeline(manager, settings)
        tested = image("1", "shop-staging")
        assert project.image() == project.image("shop-staging_worker") == tested
        assert await project.refusal(project.build("own", is_rebuild=True)) == "build.promoted"
        await project.build("patched", "staging", is_rebuild=True)
        assert project.image() == tested
        await project.poll(700)
        assert project.image() == image("patched", "shop-staging")
        await project.push({"shop/src/code": "2", "blog/stack.yaml": app("blog:2")})
        await project.poll(700)
        assert not project.wanted()
        assert not await project.build("own")
        await project.build("2", "staging")
        await project.poll(700)
        assert project.image() == image("2", "shop-staging")

    play(story)


@pytest.mark.parametrize("settings", ["", "promote: stack,"])
def test_production_builds_by_itself_if_its_options_differ(settings):
    async def story(manager):
        project = await pipeline(manager, settings)
        await project.push({"shop/stack.production.yaml": "services: {web: {build: {context: ./src, target: small}}}"})
        await project.poll(700)
        assert [build.recipe.target for build in project.wanted()] == ["small"]
        await project.run_builder("small")
        assert (project.image(), project.image("shop-staging_web")) == (image("small"), image("1", "shop-staging"))

    play(story)


def test_a_promoted_rebuild_needs_its_own_approval():
    async def story(manager):
        project = await pipeline(manager, needs_approval=True)
        await project.approve()
        await project.build("patched", "staging", is_rebuild=True)
        await project.poll(700)
        assert project.image() == image("1", "shop-staging")
        await project.approve()
        assert project.image() == image("patched", "shop-staging")

    play(story)


def test_an_image_keeps_its_platform_while_any_node_has_that():
    async def story(manager):
        async def register(number, machine):
            description = replace(project.view.node_statuses[NODE].description, hostname=f"host{number}", arch=machine)
            await manager.submit(RegisterNode(id=f"node{number}", description=description, node=a_node(number)))
            await project.poll(0)

        project = Project(manager)
        await project.add("main")
        project.sources["main"].commit(FILES)
        await register(1, "aarch64")
        await project.build("1")
        assert project.view.specs[manager.service().spec].spec.container.platform == "linux/arm64"
        await register(2, "x86_64")
        await register(3, "x86_64")
        assert not project.waits()
        await register(1, "x86_64")
        assert [build.recipe.platform for build in project.wanted()] == ["linux/amd64"]

    play(story)
