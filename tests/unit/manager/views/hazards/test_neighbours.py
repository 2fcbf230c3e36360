"""A second database server and an escaped access rule stop the stack that brings them, and no other."""

from __future__ import annotations

import re

import pytest

from stackd.base.errors import StackdError
from stackd.manager.views.hazards.reports import hazard_problems
from tests.support.builders.hazard_cases import ACME, HOST, route, set_up, stack, stops_of, traefik
from tests.support.builders.live_manager import play
from tests.support.builders.planned_source import PlannedSource
from tests.support.builders.spec import load

SERVER = {"image": "postgres:16", "volumes": ["/srv/db:/var/lib/postgresql/data"]}
SECOND_DATABASE = "volume.second_database"


@pytest.mark.parametrize(
    ("second", "stops"),
    [
        ({}, True),
        ({"volumes": ["/srv//db/:/var/lib/postgresql/data"]}, True),
        ({"volumes": ["/srv/blog:/var/lib/postgresql/data"]}, False),
        ({"command": "sh /backup.sh"}, False),
        ({"deploy": {"placement": {"constraints": ["node.hostname == host2"]}}}, False),
        ({"x-stackd": {"volumes": {"shared": True}}}, False),
    ],
)
def test_database_servers_of_two_stacks_need_two_folders(second, stops):
    async def story(manager):
        await set_up(manager)
        assert await stops_of(manager, stack(SERVER)) == []
        assert await stops_of(manager, stack(SERVER | second, "blog")) == [SECOND_DATABASE] * stops

    play(story)


def test_volumes_of_one_key_are_shared_only_if_they_have_one_name():
    async def story(manager):
        await set_up(manager)
        server = SERVER | {"volumes": ["data:/var/lib/postgresql/data"]}
        assert await stops_of(manager, stack(server, volumes={"data": {}})) == []
        assert await stops_of(manager, stack(server, "blog", volumes={"data": {}})) == []
        assert SECOND_DATABASE in await stops_of(manager, stack(server, "wiki", volumes={"data": {"name": "shop_data"}}))

    play(story)


def test_commit_that_brings_both_servers_is_stopped():
    async def story(manager):
        source = await PlannedSource(manager).add()
        with pytest.raises(StackdError, match="blog_web and shop_web are database servers"):
            await source.push({"shop.yaml": stack(SERVER), "blog.yaml": stack(SERVER, "blog")})
        assert not source.images()

    play(story)


@pytest.mark.parametrize("former", [None, stack({})], ids=["renamed stack", "moved service"])
def test_commit_may_move_a_server_to_another_stack(former):
    async def story(manager):
        source = await PlannedSource(manager).add()
        await source.push({"shop.yaml": stack(SERVER)})
        source.commit({"shop.yaml": former, "blog.yaml": stack(SERVER, "blog")})
        plan = await source.plan()
        assert "create" in [service.action for service in plan.services]
        assert "are database servers" not in repr(plan)

    play(story)


WILDCARD = route({"host": "*.example.org", "path": "/admin", "allow": ["10.0.0.0/8"]})
ESCAPED_RULE = "deploy.route.escaped_rule"


@pytest.mark.parametrize(
    ("service", "stops"),
    [
        (route({}), True),
        (traefik(""), True),
        (route({}, {"path": "/admin"}), False),
        (route({}, {"path": "/admin", "allow": ["10.0.0.0/8"]}), False),
        (route({"allow": ["10.0.0.0/8"]}), False),
        (route({"path": "/api"}), False),
        (route({"host": "example.org"}), False),
    ],
)
def test_host_name_may_not_escape_the_rule_of_another_stacks_wildcard(service, stops):
    async def story(manager):
        await set_up(manager)
        assert await stops_of(manager, stack(WILDCARD, "tenants")) == []
        assert await stops_of(manager, stack(service)) == [ESCAPED_RULE] * stops

    play(story)


def test_lines_of_the_hints_make_the_path_public():
    async def story(manager):
        async def line_for(service):
            (violation,) = (await manager.plan(load(stack(service)).spec)).violations
            return re.search(r"`(.+?)`", violation.hint)[1]

        await set_up(manager)
        await manager.submit(ACME)
        await stops_of(manager, stack(WILDCARD, "tenants"))
        assert await line_for(route({})) == f"{{host: {HOST}, path: /admin, port: 80}}"
        labels = [*traefik("")["labels"], await line_for(traefik(""))]
        assert await stops_of(manager, stack({"labels": labels})) == []

    play(story)


def test_new_rule_is_deployed_with_a_warning_and_the_host_that_escapes_it_can_still_change():
    async def story(manager):
        await set_up(manager)
        await stops_of(manager, stack(route({})))
        tenants = load(stack(WILDCARD, "tenants")).spec
        assert any(f"do not protect {HOST}/admin" in warning.message for warning in (await manager.plan(tenants)).warnings)
        await manager.apply(tenants)
        assert (await manager.apply(load(stack(route({}) | {"image": "web:2"})).spec)).changed
        assert [(problem.stack, problem.code) for problem in hazard_problems(manager.view)] == [("shop", ESCAPED_RULE)]

    play(story)
