"""Writing `fence: false` ends the wait for a lost database, although it changes no service's definition."""

import pytest

from stackd.engine.slots.lost_writers import awaits_writers
from tests.explore.hints.server import Server
from tests.support.simulator.loop import run

DATABASE = {"image": "postgres:1", "volumes": ["data:/var/lib/postgresql/data"]}


@pytest.mark.parametrize("uses_git", [True, False], ids=["git", "apply"])
def test_key_alone_is_deployed(uses_git):
    async def main():
        async with Server(uses_git=uses_git).running() as server:
            for extension, waits in (({}, True), ({"fence": False}, False)):
                await server.deploy(extension=extension, db=DATABASE)
                view = server.cluster.view
                assert awaits_writers(view, view.service_named("shop_db")) is waits

    run(main())
