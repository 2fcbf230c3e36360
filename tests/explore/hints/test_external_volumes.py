"""An external volume that the server lacks isn't created, and each way that the message names lets its service start."""

import asyncio

import pytest

from tests.explore.hints.server import Server
from tests.explore.hints.stories.story import DATA, WEB
from tests.support.simulator.host import FakeVolume
from tests.support.simulator.loop import run


@pytest.mark.parametrize("way", ["create", "abandon"])
def test_service_waits_for_its_external_volume(way):
    async def main():
        async with Server(uses_git=False).running() as server:
            await server.deploy(volume={"external": True}, web=WEB | DATA)
            await asyncio.sleep(40)
            command = f"volume abandon data --to {server.host.hostname}"
            assert command in (await server.start("why", "shop_web")).output
            assert "data" not in server.host.volumes
            if way == "create":
                server.host.volumes["data"] = FakeVolume(rows=(1,))
            else:
                await server.type(command)
            await asyncio.sleep(60)
            assert "1/1" in (await server.start("service", "ls")).output

    run(main())
