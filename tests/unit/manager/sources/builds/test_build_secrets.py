"""Tests of who gets the secrets of a build, and after which gates."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.api.control.builds import BUILD_ORDERS, REBUILD_IMAGES, BuildsRequest
from stackd.api.control.environment_keys import ADD_ENVIRONMENT_KEY, AddEnvironmentKeyRequest
from stackd.base.errors import StackdError, Unavailable
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.records import encode
from stackd.engine.state.sources.builds import builds_of
from stackd.manager.builds.secrets import open_secrets
from stackd.security.sops.file import encrypt
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.variables import NOW, encrypted
from tests.unit.manager.deploy.sops_support import key_of
from tests.unit.manager.sources.builds.builds_support import BUILDER, DEPLOYER, Project, image, pipeline

STACK = """
services:
  web: {build: {context: ., dockerfile: src/Dockerfile, secrets: [token]}}
secrets:
  token: {environment: TOKEN}
"""
MANUAL = "stacks: {shop: {approval: manual}},"


def files(key, value="first-T0KEN"):
    return {"shop/stack.yaml": STACK, "shop/.env.enc": encrypted(f"TOKEN={value}\nOTHER=x\n", recipient=key).decode()}


async def secrets(project, source="main"):
    """Return what the leader would send with the newest commit's build."""
    (build,) = (build for build in builds_of(project.view, source) if build.is_current)
    return open_secrets(project.view, project.manager.key, build, await project.sources[source].snapshot())


def test_only_the_builder_gets_a_value_and_another_value_builds_nothing():
    async def story(manager):
        project = await Project(manager).start()
        key = await key_of(manager)
        await project.push(files(key))
        sent = await secrets(project)
        assert sent.values == (("token", b"first-T0KEN"),)
        orders = await project.calls.call(BUILD_ORDERS, BuildsRequest(source="main", level=FEATURE_LEVEL), ANN)
        assert b"T0KEN" not in encode((orders, project.wanted(), await project.sources["main"].plan(), repr(sent)))
        await project.run_builder("2")
        assert project.image() == image("2")
        assert not project.view.secrets
        assert not project.view.blobs

        tasks = project.tasks()
        await project.push(files(key, "second") | {"shop/.env.staging.enc": files(key)["shop/.env.enc"]})
        assert (project.wanted(), project.tasks()) == ([], tasks)
        await project.push({"shop/src/code": "3"})
        assert await secrets(project) == replace(sent, values=(("token", b"second"),))

    play(story)


def test_a_secret_can_be_one_value_of_an_encrypted_file_that_a_service_mounts_too():
    async def story(manager):
        project = await Project(manager).start()
        stack = STACK.replace("environment: TOKEN", "file: 'keys.json#npm'")
        stack = stack.replace("[token]}", "[{source: token, target: npmrc}]}, secrets: [token]")
        keys = encrypt(b'{"npm": "n-1", "db": "d-1"}', "keys.json", [await key_of(manager)], NOW)
        await project.push({"shop/stack.yaml": stack, "shop/keys.json": keys.decode()})
        assert (await secrets(project)).values == (("npmrc", b"n-1"),)
        assert project.wanted()[0].recipe.withheld_files == ("shop/keys.json",)
        await project.run_builder("2")
        assert "shop_token" in project.view.secrets

    play(story)


def test_a_build_gets_nothing_of_the_daemon_or_the_cluster_or_another_environment():
    async def story(manager):
        project = await Project(manager).start()
        project.sources["main"].variables["TOKEN"] = "of-the-daemon"
        await project.push({"shop/stack.yaml": STACK})
        assert await project.refusal(secrets(project)) == "build.secret.missing"
        assert [warning.code for warning in (await project.sources["main"].snapshot()).warnings] == ["build.secret.missing"]
        with pytest.raises(StackdError, match="daemon's environment"):
            await project.push({"shop/.env": "TOKEN=${TOKEN}"})
        with pytest.raises(StackdError, match="none of the stack's own"):
            await project.push({"shop/.env": None, "shop/stack.yaml": STACK.replace("environment: TOKEN", "external: true")})
        added = await manager.calls.call(ADD_ENVIRONMENT_KEY, AddEnvironmentKeyRequest(name="production"), ANN)
        await project.push(files(added.items[0].keys[0].recipient))
        assert await project.refusal(secrets(project)) == "secret.file.no_key"

    play(story)


@pytest.mark.parametrize("of_source", [False, True])
def test_one_approval_comes_before_a_build_and_before_a_rebuild(of_source):
    async def story(manager):
        settings = {} if of_source else {".stackd.yaml": f"{{{MANUAL} build: true}}"}
        project = await Project(manager).start(settings, builder="host1", needs_approval=of_source)
        await project.push(files(await key_of(manager)))
        for content in ("2", "rebuilt"):
            assert [reason for _, reason in project.waits()] == ["approval"]
            assert not project.wanted()
            with pytest.raises(Unavailable):
                await secrets(project)
            await project.approve()
            await project.run_builder(content)
            assert (project.image(), project.waits()) == (image(content), [])
            await project.calls.call(REBUILD_IMAGES, BuildsRequest(source="main", is_rebuild=True), DEPLOYER)
            await project.poll()

    play(story)


def test_an_approval_outlives_other_commits_but_covers_no_other_secret_and_no_deployers_image():
    async def story(manager):
        project = await Project(manager).start({".stackd.yaml": f"{{{MANUAL} build: true}}"})
        await project.push(files(await key_of(manager)) | {"shop/.dockerignore": "stack.yaml"})
        await project.approve()
        await project.push({"shop/stack.yaml": STACK.replace("TOKEN", "OTHER")})
        assert project.waits() == [("shop", "approval")]
        await project.approve()
        await project.push({"README": "1"})
        await project.run_builder("2")
        assert project.image() == image("2")

        for user, waits in ((ANN, []), (DEPLOYER, [("shop", "approval")])):
            await project.push({"shop/src/code": user.principal.name})
            await project.approve()
            await project.build(user.principal.name, user=user)
            assert (project.image(), project.waits()) == (image(ANN.principal.name), waits)

    play(story)


def test_a_stack_without_secrets_beside_it_is_still_built_before_its_approval():
    async def story(manager):
        project = await Project(manager).start()
        settings = "{build: true, stacks: {shop: {approval: manual}, blog: {approval: manual}}}"
        blog = {"blog/stack.yaml": "services: {web: {build: ../shop/src}}", ".stackd.yaml": settings}
        await project.push(files(await key_of(manager)) | blog)
        assert project.waits() == [("blog", "build"), ("shop", "approval")]
        assert open_secrets(project.view, manager.key, *project.wanted(), await project.sources["main"].snapshot()) is None

    play(story)


@pytest.mark.parametrize("promote", ["commit", "stack"])
def test_production_builds_its_own_image_after_its_promotion_and_its_approval(promote):
    async def story(manager):
        project = await pipeline(manager, f"promote: {promote},")
        key = await key_of(manager)
        settings = f"{{build: true, promote: {promote}, environments: {{staging: {{}}, production: {{approval: manual}}}}}}"
        own = {"shop/.env.production.enc": files(key, "live")["shop/.env.enc"], ".stackd.yaml": settings}
        await project.push(files(key, "test") | own)
        staging = await secrets(project, "staging")
        await project.run_builder("2", "staging")
        assert not project.wanted()
        await project.poll(700)
        assert (project.waits(), project.wanted()) == ([("shop", "approval")], [])
        await project.approve()
        production = await secrets(project)
        assert (staging.values, production.values) == ((("token", b"test"),), (("token", b"live"),))
        assert staging.scope != production.scope
        await project.run_builder("own")
        assert (project.image(), project.waits()) == (image("own"), [])

    play(story)


def test_an_image_on_a_base_with_secrets_is_not_promoted_either():
    async def story(manager):
        project = await pipeline(manager)
        stack = STACK.replace("services:", "services:\n  child: {build: child}\n  plain: {build: src}")
        await project.push(files(await key_of(manager)) | {"shop/stack.yaml": stack, "shop/child/Dockerfile": "FROM shop-web"})
        for build in project.wanted("staging"):
            await project._record(build.key, build.services[0], BUILDER)
        await project.poll(700)
        assert sorted(build.services for build in project.wanted()) == [("child",), ("web",)]

    play(story)
