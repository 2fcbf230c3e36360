"""Stories about the problems of routes."""

import asyncio

from stackd.engine.state.status import ListeningSocket
from tests.explore.hints.stories.story import (
    DATA,
    NEWER,
    WEB,
    story,
)
from tests.support.simulator.host import ImageBehaviour


def routed(server, port):
    server.behaviours["web:1"] = ImageBehaviour(sockets=(ListeningSocket(port=8000, address="0.0.0.0"),))
    return WEB | {"x-stackd": {"route": {"host": "shop.test", "port": port, "tls": "off"}}}


@story("name")
async def make_the_server_an_entry_node(server, kind):
    await server.type(f"node update --entry off {server.host.hostname}")
    await server.deploy(web=routed(server, 8000))
    await server.follow(await server.meet(kind), "--entry")


@story("port")
async def correct_the_port_of_a_route(server, kind):
    await server.deploy(web=routed(server, 80))
    await server.edit(await server.meet(kind), "correct the route's port", web=routed(server, 8000))


@story("unavailable")
async def discard_a_change_to_a_wrong_port(server, kind):
    await server.deploy(web=routed(server, 8000) | DATA)
    web = routed(server, 80) | DATA
    web["x-stackd"] |= {"on_failure": "keep", "update": {"progress_deadline": "20s"}}
    await server.deploy(web=web)
    await server.follow(await server.meet(kind), "rollback")


@story("release-errors")
async def roll_back_a_release_that_answers_with_errors(server, kind):
    web = routed(server, 8000)
    await server.type(f"node update --entry on {server.host.hostname}")
    await server.deploy(web=web)
    server.count_responses("shop.test", good=20)
    await asyncio.sleep(30)
    deployment = asyncio.create_task(server.deploy(web=web | NEWER))
    await asyncio.sleep(10)
    server.count_responses("shop.test", errors=20)
    await deployment
    await server.follow(await server.meet(kind), "rollback")
    assert server.images("shop_web") == ["web:1"]


@story("canary")
async def continue_after_a_canary(server, kind):
    web = routed(server, 8000)
    web["x-stackd"]["update"] = {"canary": {"time": "5s", "then": "wait"}}
    await server.deploy(web=web)
    await server.deploy(web=web | NEWER)
    await server.follow(await server.meet(kind), "resume")


@story("errors")
async def fix_a_program_that_answers_with_errors(server, kind):
    web = routed(server, 8000)
    await server.type(f"node update --entry on {server.host.hostname}")
    await server.deploy(web=web)
    server.count_responses("shop.test", errors=20)
    problem = await server.meet(kind)
    await server.deploy(web=web | NEWER)
    server.count_responses("shop.test", good=20)
    await server.wait_out(problem, "stackd logs shop_web")


def _asked(server, path):
    web = routed(server, 8000)
    web["x-stackd"] |= {"ready": path, "on_failure": "keep"}
    return web


@story("ready")
async def correct_the_path_of_a_declared_request(server, kind):
    server.erroring.add(("web:1", "/wrong"))
    await server.deploy(web=_asked(server, "/wrong"))
    await server.edit(await server.meet(kind), "`x-stackd.ready`", web=_asked(server, "/up"))


@story("ready")
async def correct_a_program_that_fails_its_declared_request(server, kind):
    server.erroring.add(("web:1", "/up"))
    await server.deploy(web=_asked(server, "/up"))
    await server.edit(await server.meet(kind), "stackd logs shop_web", web=_asked(server, "/up") | NEWER)


@story("hazard")
async def settle_a_route_that_can_get_no_certificate(server, kind):
    def served_at(*entry_points):
        labels = ["routers.a.rule=Host(`shop.example.org`)", "services.a.loadbalancer.server.port=8000", *entry_points]
        return WEB | {"labels": [f"traefik.http.{label}" for label in labels]}

    await server.type(f"node update --entry off {server.host.hostname}")
    await server.deploy(web=served_at("routers.a.entrypoints=websecure"))
    await server.type(f"node update --entry on {server.host.hostname}")
    await server.edit(await server.meet(kind), "only the entry point `web`", web=served_at("routers.a.entrypoints=web"))
