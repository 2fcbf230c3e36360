"""Networks, configs, secrets and volumes whose defining stack goes while other stacks use them."""

from __future__ import annotations

import asyncio

import pytest

from stackd.base.errors import StackdError
from stackd.docker_api.objects import network_named, rows_of
from stackd.engine.admit.inputs import RemoveStack
from stackd.engine.state.values import SYSTEM
from stackd.spec.stack import ExternalKind
from tests.support.builders.live_manager import play
from tests.support.builders.managed_cluster import play_managed, sealed
from tests.support.builders.planned_source import STOPS, PlannedSource, app

USES = "networks: [proxy], configs: [motd], secrets: [token], volumes: ['files:/files:ro']"
NETWORK = "networks: {proxy: {name: proxy, attachable: true, labels: {team: ops}}}\n"
PROXY = (
    app("proxy:1", USES)
    + NETWORK
    + "configs: {motd: {name: motd, content: hello}}\n"
    + "secrets: {token: {name: token, content: word}}\n"
    + "volumes: {files: {name: files}}\n"
)
DECLARED = """
networks: {proxy: {attachable: true}}
configs: {motd: {file: ./motd.txt}}
secrets: {token: {file: ./token.enc}}
"""
CONTENTS = {"motd.txt": "hello", "token.enc": sealed("word")}


def user(image):
    sections = {"networks": "proxy", "configs": "motd", "secrets": "token", "volumes": "files"}
    return app(image, USES) + "".join(f"{section}: {{{name}: {{external: true}}}}\n" for section, name in sections.items())


FIRST = {"proxy.yaml": PROXY, "shop.yaml": user("shop:1"), "blog.yaml": user("blog:1"), "wiki.yaml": app()}


def objects(view):
    return [row for row in (view.networks.get("proxy"), view.configs.get("motd"), view.secrets.get("token")) if row]


def identities(view):
    """Return the IDs of the shared objects, and of the tasks of their users."""
    services = (view.service_named(name) for name in ("shop_web", "blog_web"))
    return {row.id for row in objects(view)} | {task.id for service in services for task in view.tasks_of_service(service.id)}


async def deployed(manager):
    source = await PlannedSource(manager).add()
    await source.push(FIRST)
    return source


async def push(source, files):
    await source.push(files)
    await asyncio.sleep(60)


def test_objects_stay_usable_until_their_last_user_has_gone():
    async def story(manager):
        source = await deployed(manager)
        await push(source, {"proxy.yaml": None})
        await push(source, {"shop.yaml": user("shop:2"), "forum.yaml": user("forum:1")})
        assert source.images() == {"shop": "shop:2", "blog": "blog:1", "forum": "forum:1", "wiki": "app:1"}
        assert network_named(manager.view, "proxy").name == "proxy"
        assert [row.name for row in rows_of(manager.view, ExternalKind.SECRET)] == ["token"]
        await push(source, {"shop.yaml": None, "blog.yaml": None})
        assert len(objects(manager.view)) == 3
        await push(source, {"forum.yaml": None})
        assert objects(manager.view) == []

    play(story)


@pytest.mark.parametrize("proxy", [None, app("proxy:1")], ids=["deleted", "edited"])
def test_the_plan_names_the_stacks_that_an_object_stays_for(proxy):
    async def story(manager):
        source = await deployed(manager)
        source.commit({"proxy.yaml": proxy})
        plan = await source.plan()
        assert [warning.message for warning in plan.warnings if "last user" in warning.message] == [
            f"the {what} of proxy stays until its last user has gone: blog, shop"
            for what in ('network "proxy"', 'config "motd"', 'secret "token"')
        ]
        assert plan.objects == ()

    play(story)


def test_the_plan_keeps_nothing_if_the_users_go_too():
    async def story(manager):
        source = await deployed(manager)
        source.commit({"proxy.yaml": None, "shop.yaml": app(), "blog.yaml": app()})
        assert not any("last user" in warning.message for warning in (await source.plan()).warnings)

    play(story)


def test_a_stack_that_was_removed_by_hand_blocks_no_source():
    async def story(manager):
        proxy = await PlannedSource(manager, "edge").add()
        await proxy.push({"proxy.yaml": PROXY})
        source = await PlannedSource(manager).add()
        await source.push({"shop.yaml": user("shop:1")})
        await manager.writer.execute(RemoveStack(name="proxy", principal=SYSTEM, override=True))
        await push(source, {"shop.yaml": user("shop:2")})
        assert source.images() == {"shop": "shop:2"}

    play(story)


def test_the_last_user_can_return_to_a_network_that_was_kept_for_its_rollback():
    async def story(manager):
        source = await deployed(manager)
        await push(source, {"proxy.yaml": None, "blog.yaml": None})
        await push(source, {"shop.yaml": app("shop:2")})
        await push(source, {"shop.yaml": user("shop:1")})
        assert source.images()["shop"] == "shop:1"

    play(story)


def test_a_secret_stays_for_the_route_of_another_stack():
    async def story(manager):
        source = await PlannedSource(manager).add()
        routed = app(more="x-stackd: {route: {host: shop.example.com, port: 80, tls: token}}")
        await source.push({"proxy.yaml": PROXY, "shop.yaml": routed, "wiki.yaml": app()})
        await push(source, {"proxy.yaml": None})
        assert [row.name for row in objects(manager.view)] == ["token"]
        await push(source, {"shop.yaml": None})
        assert objects(manager.view) == []

    play(story)


@pytest.mark.parametrize("stack", ["proxy", "edge"])
def test_restoring_the_file_takes_the_objects_over_and_restarts_nothing(stack):
    async def story(manager):
        source = await deployed(manager)
        before = identities(manager.view)
        await push(source, {"proxy.yaml": None})
        await push(source, {f"{stack}.yaml": PROXY})
        assert {(row.stack, row.removing) for row in objects(manager.view)} == {(stack, False)}
        assert identities(manager.view) == before

    play(story)


@pytest.mark.parametrize("earlier", [{"proxy.yaml": None}, {}], ids=["later", "same commit"])
def test_the_cluster_file_takes_the_objects_over_and_restarts_nothing(earlier):
    async def story(cluster):
        await cluster.declare("settings: {history: 7}", FIRST)
        await cluster.manager.settle()
        before = identities(cluster.view)
        await cluster.declare(files=earlier)
        await cluster.declare(DECLARED, CONTENTS | {"proxy.yaml": None})
        await asyncio.sleep(60)
        assert [(row.stack, row.removing) for row in objects(cluster.view)] == [("", False)] * 3
        assert (identities(cluster.view), cluster.problems()) == (before, {})

        await cluster.declare(files={"proxy.yaml": PROXY})  # as a rollback would
        await asyncio.sleep(60)
        assert "proxy" in cluster.images()
        assert (identities(cluster.view), cluster.problems()) == (before, {})

    play_managed(story)


def test_the_cluster_file_cannot_change_the_network_that_it_takes_over():
    async def story(cluster):
        await cluster.declare("settings: {history: 7}", FIRST)
        await cluster.declare(files={"proxy.yaml": None})
        with pytest.raises(StackdError, match="used by blog_web, shop_web") as refused:
            await cluster.declare("networks: {proxy: {}}")
        assert refused.value.problems[0].hint == "declare it with its present settings: attachable is true"
        assert cluster.view.networks["proxy"].removing

    play_managed(story)


def test_the_cluster_file_takes_nothing_from_a_stack_that_defines_it_otherwise_or_has_another_source():
    async def story(cluster):
        other = await PlannedSource(cluster.manager, "other").add()
        await other.push({"edge.yaml": app(more="networks: [edge]") + "networks: {edge: {name: edge}}"})
        await cluster.declare("settings: {history: 7}", FIRST)
        with pytest.raises(StackdError, match='network "edge" already exists'):
            await cluster.declare("networks: {edge: {}}")
        with pytest.raises(StackdError, match='config "motd" belongs to the cluster file'):
            await cluster.declare(DECLARED, CONTENTS | {"motd.txt": "goodbye"})
        assert {row.stack for row in objects(cluster.view)} == {"proxy"}

    play_managed(story)


@pytest.mark.parametrize("path", ["networks.yaml", "networks/compose.yaml"])
def test_a_file_with_only_networks_points_to_the_cluster_file(path):
    async def story(manager):
        source = await PlannedSource(manager).add()
        source.commit({path: f"version: '3.8'\n{NETWORK}", "wiki.yaml": app()} | STOPS)
        snapshot = await source.snapshot()
        (advice,) = (*snapshot.skipped.values(), *(problem.hint for problem in snapshot.problems))
        assert "declare networks that belong to no stack in the cluster file" in advice

    play(story)
