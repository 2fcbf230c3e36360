"""An existing image stands in for an inactive base whose build fails, unless the source has ever built that base."""

import pytest
from msgspec.structs import replace

from stackd.api.agent.builds import BuildReport
from stackd.api.control.builds import BUILD_ORDERS, FAIL_CHECKED_BUILD, BuildsRequest, FailBuildRequest
from stackd.api.control.service import APPLY, ApplyRequest
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import MINUTE
from stackd.engine.admit.inputs import RecordBuildFailure, RemoveSource, SetImages, UpdateCluster
from stackd.engine.state.draft import Draft
from stackd.engine.state.images.base_fallbacks import built_services
from stackd.engine.state.images.build_bases import awaited_bases
from stackd.engine.state.images.build_retries import retryable_builds
from stackd.engine.state.model.builds import FailureKind
from stackd.engine.state.values import SYSTEM
from stackd.manager.builds.image_checks import with_checked_images
from stackd.manager.sources.options import SyncOptions
from stackd.manager.views.sources.builds import build_problems
from tests.explore import virtual_cli
from tests.support.builders.live_manager import ANN, NODE, play
from tests.support.builders.spec import load
from tests.unit.manager.sources.builds.builds_support import BUILDER, DEPLOYER, FILES, Project, image

BASE = "acme/base:7"
WARNING = f"shop_base has failed, so the existing image {BASE} is used"


@pytest.fixture(autouse=True)
def _virtual_commands(monkeypatch):
    for name, value in virtual_cli.REPLACEMENTS.items():
        monkeypatch.setattr(name, value)


def stack(web="build: ./src", profiles="[ci]"):
    return f"services: {{base: {{build: ./base, image: '{BASE}', profiles: {profiles}}}, web: {{{web}}}}}"


PAIR = FILES | {"shop/stack.yaml": stack(), "shop/base/Dockerfile": "FROM scratch", "shop/src/Dockerfile": f"FROM {BASE}"}


def next_build(project, source="main"):
    (build,) = (build for build in project.wanted(source) if not awaited_bases(project.view, build))
    return build


async def fail(project, *existing, source="main", build=None):
    """Fail the next build on a builder that has the `existing` images, and return its services."""
    build = build or next_build(project, source)

    async def ask(step):
        return BuildReport(existing_images=tuple(name for name in step.images if name in existing))

    error = f"{build.subject} is broken"
    failure = RecordBuildFailure(
        build=build.key, attempt=build.attempt, error=error, principal=BUILDER, kind=FailureKind.PASSING
    )
    await project.execute(await with_checked_images(failure, project.view, None, ask))
    return build.subject


async def succeed(project, content, source="main"):
    await project.poll()
    build = next_build(project, source)
    await project._record(build.key, content, BUILDER)
    await project.poll()
    return build.subject, [base.service for base in build.recipe.bases]


async def pushed(manager, files=None, builder=NODE, **options):
    project = Project(manager)
    await project.add("main", builder=builder, **options)
    await project.push(PAIR | (files or {}))
    return project


async def bypassed(manager, **options):
    project = await pushed(manager, **options)
    assert await fail(project, BASE) == "shop_base"
    assert await succeed(project, "1") == ("shop_web", [])
    return project


def failures(project):
    return [problem.why for problem in build_problems(project.view) if problem.kind == "build-failed"]


def test_the_stack_is_deployed_with_a_warning_and_never_counts_as_failed():
    async def story(manager):
        project = await pushed(manager)
        await fail(project, BASE)
        assert not failures(project)
        assert "building shop_web" in await project.run("sync main --wait --stack shop --timeout 1s", 4)
        await succeed(project, "1")
        assert project.image() == image("1")
        assert WARNING in await project.run("sync main --wait --stack shop", 0)
        assert WARNING in await project.run("status", 0)
        assert not any(revision.failed_builds for revision in project.view.revisions.values())

    play(story)


def test_the_base_is_tried_again_only_when_it_changes_and_its_repair_builds_its_users():
    async def story(manager):
        project = await bypassed(manager)
        assert not retryable_builds(project.view, project.view.sources["main"])
        await project.push({"shop/src/code": "2"})
        assert await succeed(project, "2") == ("shop_web", [])

        await project.push({"shop/base/code": "still broken"})
        assert await fail(project, BASE) == "shop_base"
        await project.poll()
        assert not project.waits()
        assert project.image() == image("2")

        await project.push({"shop/base/code": "repaired"})
        assert await succeed(project, "base") == ("shop_base", [])
        assert await succeed(project, "3") == ("shop_web", ["base"])
        assert project.image() == image("3")
        assert "existing image" not in await project.run("status", 0)

    play(story)


@pytest.mark.parametrize("is_repaired", [False, True])
def test_a_rebuild_tries_the_base_again_and_rebuilds_its_user_in_any_case(is_repaired):
    async def story(manager):
        project = await bypassed(manager)
        await project.run("sync main --rebuild", 0)
        (base,) = (build for build in project.wanted() if build.services == ("base",))
        if is_repaired:
            await project._record(base.key, "base", BUILDER)
        else:
            await fail(project, BASE, build=base)
        assert await succeed(project, "2") == ("shop_web", ["base"] if is_repaired else [])
        assert project.image() == image("2")

    play(story)


@pytest.mark.parametrize(
    ("file", "existing"),
    [
        (stack(), "another:1"),
        (stack(profiles="[]"), BASE),
        (stack(f"build: {{context: ./src, additional_contexts: {{'{BASE}': 'service:base'}}}}"), BASE),
    ],
)
def test_the_base_is_the_cause_if_its_image_is_missing_or_the_file_asks_for_its_build(file, existing):
    async def story(manager):
        project = await pushed(manager, {"shop/stack.yaml": file})
        await fail(project, existing)
        assert "shop_base is broken; it will be retried" in await project.run("sync main --wait --stack shop", 5)

    play(story)


def test_a_commit_that_asks_for_the_build_ends_the_bypass():
    async def story(manager):
        project = await bypassed(manager)
        await project.push({"shop/stack.yaml": stack(profiles="[]")})
        assert await fail(project, BASE) == "shop_base"
        assert failures(project)

    play(story)


def test_a_users_failure_is_its_own_unless_the_existing_image_has_gone():
    async def story(manager):
        project = await bypassed(manager)
        await project.push({"shop/src/code": "2"})
        await fail(project, BASE)
        assert "shop_web is broken" in await project.run("sync main --wait --stack shop", 5)
        await project.push({"shop/src/code": "3"})
        assert await fail(project) == "shop_web"
        assert not failures(project)
        assert "shop_base is broken" in await project.run("sync main --wait --stack shop", 5)

    play(story)


def test_a_base_that_was_built_has_no_stand_in_even_after_all_its_records_have_gone():
    async def story(manager):
        project = await pushed(manager)
        await succeed(project, "base")
        await succeed(project, "1")
        await project.push({"shop/stack.yaml": "services: {web: {image: 'web:1'}}"})
        await project.execute(SetImages(principal=SYSTEM, removed=(image("base"), image("1"))))
        await project.poll()
        assert not list(project.view.builds.values())

        await project.push(PAIR)
        await fail(project, BASE)
        assert failures(project)

    play(story)


def test_a_source_that_is_added_again_knows_what_was_built():
    async def story(manager):
        project = await pushed(manager)
        await succeed(project, "base")
        await succeed(project, "1")
        await project.execute(RemoveSource(name="main", principal=SYSTEM))
        await project.add("main", builder=NODE)
        project.sources["main"].commit(PAIR)
        await project.sources["main"].watcher().sync_now(SyncOptions(force=True, adopt=True))
        await fail(project, BASE)
        assert failures(project)

    play(story)


def test_apply_from_another_machine_cannot_leave_out_a_base_that_was_built():
    async def story(manager):
        project = await pushed(manager)

        def apply(tag, **bases):
            spec = load(f"name: own\nservices: {{web: {{image: 'web:{tag}'}}}}").spec
            return project.calls.call(APPLY, ApplyRequest(stacks=(spec,), files=("own.yaml",), **bases), ANN)

        await apply(1, bypassed_bases=(("own", "base"),))
        await apply(2, built_bases=(("own", "base"),))
        await apply(3, bypassed_bases=(("own", "other"),))
        assert await project.refusal(apply(4, bypassed_bases=(("own", "base"),))) == "build.base.failed"
        assert project.image("own_web") == "web:3"

    play(story)


def test_what_an_earlier_release_has_built_is_known_from_the_image_that_runs():
    async def story(manager):
        project = await pushed(manager)
        await succeed(project, "base")
        await succeed(project, "1")
        (web,) = (build for build in project.view.builds.values() if build.services == ("web",))
        draft = Draft(project.view, project.view.now, None)
        draft.put(replace(project.view.source_statuses["main"], built_services=()))
        draft.delete(type(web), f"main/shop/{web.recipe.bases[0].inputs}")
        assert "base" in built_services(draft, "main", "shop")

    play(story)


@pytest.mark.parametrize(("existing", "built"), [("root:1", ["shop_base", "shop_web"]), (BASE, ["shop_web"])])
def test_either_image_of_two_inactive_bases_stands_in_for_the_first(existing, built):
    async def story(manager):
        file = stack().replace("services: {", "services: {root: {build: ./root, image: 'root:1', profiles: [ci]}, ")
        files = {"shop/stack.yaml": file, "shop/root/Dockerfile": "FROM scratch", "shop/base/Dockerfile": "FROM root:1"}
        project = await pushed(manager, files)
        assert await fail(project, existing) == "shop_root"
        assert [(await succeed(project, name))[0] for name in built] == built
        assert project.image() == image("shop_web")

    play(story)


def test_a_promotion_takes_the_image_that_was_tested_without_trying_the_base():
    async def story(manager):
        project = Project(manager)
        await project.add("staging", environment="staging", suffix="-staging", builder=NODE)
        await project.add("main", environment="production", after="staging", after_time_ns=10 * MINUTE)
        await project.push(PAIR | {".stackd.yaml": "{build: true, environments: {staging: {}, production: {}}}"})
        await fail(project, BASE, source="staging")
        await succeed(project, "1", "staging")
        await project.poll(700)
        await project.poll()
        assert project.image() == image("1", "shop-staging")
        assert not project.waits()

    play(story)


@pytest.mark.parametrize("builder", ["", NODE])
def test_sync_build_is_told_what_to_look_for_and_then_what_else_to_build(builder):
    async def story(manager):
        project = await pushed(manager, builder=builder)
        orders = await project.calls.call(BUILD_ORDERS, BuildsRequest(source="main", level=FEATURE_LEVEL), ANN)
        (base,) = (order for order in orders.items if order.images_to_check == (BASE,))
        failure = FailBuildRequest(build=base.build, attempt=base.attempt, error="broken", existing_images=(BASE,))
        assert (await project.calls.call(FAIL_CHECKED_BUILD, failure, ANN)).stand_ins == (BASE,)
        await project.poll()
        assert await project.build("1") == ["shop_web"]
        assert project.image() == image("1")

    play(story)


def test_a_deployer_cannot_choose_the_stand_in_of_a_service_with_more_host_access():
    async def story(manager):
        project = await pushed(manager, {"shop/stack.yaml": stack("build: ./src, volumes: ['/etc:/x']")}, allowed=("host",))
        await project.execute(UpdateCluster(principal=SYSTEM, allow=("/srv",), disallow=("host",)))
        failure = FailBuildRequest(build=next_build(project).key, attempt=0, error="broken", existing_images=(BASE,))
        assert (await project.refusal(project.calls.call(FAIL_CHECKED_BUILD, failure, DEPLOYER))).startswith("policy.")

    play(story)
