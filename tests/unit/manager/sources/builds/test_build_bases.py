"""A build waits for the images that it uses, and is for a platform that its service can run on."""

import pytest

from stackd.api.control.builds import BUILD_ORDERS, PUSH_BUILD, BuildsRequest, PushBuildRequest
from stackd.base.errors import StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import UpdateCluster
from stackd.engine.state.values import SYSTEM
from stackd.manager.builds.builders import base_images_of, plan_builds
from tests.support.builders.live_manager import ANN, NODE, play
from tests.unit.manager.sources.builds.builds_support import BUILDER, DEPLOYER, FILES, Project, image, register

PAIR = {
    "shop/stack.yaml": "services: {base: {build: ./base}, web: {build: ./src}}",
    "shop/base/Dockerfile": "FROM scratch",
    "shop/src/Dockerfile": "FROM shop-base",
}


async def run_next_job(project, content):
    (job,) = plan_builds(project.view, ()).jobs
    bases = [base.name for base in base_images_of(project.view, job.build)]
    await project._record(job.build.key, content, BUILDER)
    await project.poll()
    return job.build.subject, bases


@pytest.mark.parametrize("profiles", ["[]", "[build]"])
def test_the_builder_builds_the_base_first_after_a_push_and_for_a_rebuild(profiles):
    async def story(manager):
        stack = f"services: {{base: {{build: ./base, profiles: {profiles}}}, web: {{build: ./src}}}}"
        project = await Project(manager).start(PAIR | {"shop/stack.yaml": stack}, builder=NODE)
        await project.push({"shop/base/code": "2"})
        for content in ("pushed", "rebuilt"):
            assert list(plan_builds(project.view, ()).waits.values()) == ["waiting for the image of shop_base"]
            assert await run_next_job(project, f"{content} base") == ("shop_base", [])
            assert await run_next_job(project, content) == ("shop_web", [image(f"{content} base")])
            assert project.image() == image(content)
            await project.run("sync main --rebuild", 0)

    play(story)


def test_a_user_is_told_how_to_build_an_unchanged_base_and_an_old_client_is_refused():
    async def story(manager):
        project = await Project(manager).start(PAIR)
        await project.push({"shop/src/code": "2"})
        orders = await project.calls.call(BUILD_ORDERS, BuildsRequest(source="main", level=FEATURE_LEVEL), ANN)
        (base,) = orders.bases
        assert [order.bases for order in orders.items] == [(("shop-base", base.build),)]
        assert (base.context, base.commit) == ("shop/base", orders.items[0].commit)
        assert await project.refusal(project.calls.call(BUILD_ORDERS, BuildsRequest(source="main"), ANN))

    play(story)


def test_a_deployer_cannot_supply_the_base_of_a_service_with_more_host_access():
    async def story(manager):
        project = await Project(manager).start(PAIR, allowed=("host",))
        await project.execute(UpdateCluster(principal=SYSTEM, allow=("/srv",), disallow=("host",)))
        stack = "services: {base: {build: ./base}, web: {build: ./src, volumes: ['/etc:/x']}}"
        await project.push({"shop/stack.yaml": stack, "shop/base/code": "2"})
        (base,) = (build for build in project.wanted() if build.services == ("base",))
        with pytest.raises(StackdError, match="shop_web"):
            await project.calls.call(PUSH_BUILD, PushBuildRequest(build=base.key, content="2"), DEPLOYER)

    play(story)


def test_a_service_keeps_its_platform_through_a_push_whatever_joins():
    async def story(manager):
        project = Project(manager)
        await register(project, 2, "x86_64")
        await project.start(builder="host3")
        for number in (3, 4):
            await register(project, number, "aarch64")
        await project.push({"shop/src/code": "2"})
        assert [build.recipe.platform for build in project.wanted()] == ["linux/amd64"]

    play(story)


@pytest.mark.parametrize(
    ("builder", "web", "platform"),
    [
        ("", "build: ./src", "linux/amd64"),
        ("host2", "build: ./src", "linux/amd64"),
        ("host3", "build: ./src", "linux/arm64"),
        ("host3", "build: ./src, deploy: {placement: {constraints: [node.hostname==host2]}}", "linux/amd64"),
        ("host2", "build: {context: ./src, platforms: [linux/s390x, linux/arm64/v8]}", "linux/arm64"),
        ("host2", "build: ./src, platform: linux/arm64", "linux/arm64"),
    ],
)
def test_a_new_service_and_its_base_get_the_builders_platform_if_its_nodes_have_that(builder, web, platform):
    async def story(manager):
        project = Project(manager)
        for number, machine in enumerate(("x86_64", "aarch64", "aarch64"), 2):
            await register(project, number, machine)
        await project.add("main", builder=builder)
        await project.push(FILES | PAIR | {"shop/stack.yaml": f"services: {{base: {{build: ./base}}, web: {{{web}}}}}"})
        assert [build.recipe.platform for build in project.wanted()] == [platform, platform]

    play(story)
