"""The git host hears of a release that has converged, but answers with server errors."""

import asyncio

from tests.explore.hints.server import Server
from tests.explore.hints.stories.routes import routed
from tests.explore.hints.stories.story import NEWER
from tests.support.simulator.loop import run

SETTINGS = {"commit_status": {"forge": "gitea", "token": "forge"}}
PLAIN = "all services have converged"
WARNED = "converged, but shop.test answers with server errors since release 2 of shop"


def test_only_the_commit_that_brought_the_errors_gets_the_warning_and_keeps_it():
    async def main():
        async with Server(uses_git=True).running() as server:
            web = routed(server, 8000)
            await server.create_secret("forge", "a-token")
            await server.type(f"node update --entry on {server.host.hostname}")
            await server.deploy(SETTINGS, web=web)
            server.count_responses("shop.test", good=20)
            await asyncio.sleep(30)
            asyncio.get_running_loop().call_later(10, lambda: server.count_responses("shop.test", errors=20))
            await server.deploy(SETTINGS, web=web | NEWER)
            await asyncio.sleep(400)
            assert not await server.problems("release-errors")
            return server.posted

    posted = run(main())
    last = {request.url: (request.body["state"], request.body["description"]) for request in posted}
    assert list(last.values()) == [("success", PLAIN), ("success", WARNED)]
    assert sum(request.body["description"] == WARNED for request in posted) == 1
