"""What `status` and `sync --wait` say while a commit waits for a tag that its registry lacks."""

import asyncio
import re

from tests.explore.hints.server import Server
from tests.support.simulator.loop import run


def test_wait_shows_when_its_last_image_is_given_up_and_suggests_checking_the_tag():
    async def main():
        server = Server(uses_git=True)
        async with server.running():
            await server.deploy(web={"image": "web:1"})
            server.unpublished |= {"web:typo", "api:typo"}
            impatient = {"image": "api:typo", "x-stackd": {"update": {"progress_deadline": "1m"}}}
            await server.deploy(web={"image": "web:typo"}, api=impatient)
            await asyncio.sleep(120)
            status = " ".join((await server.start("status")).output.split())
            first, second = re.findall(r"the wait ends at (\S+) \(waiting since 2 minutes ago\)", status)
            assert first == second
            assert "hint: check the tag" in status
            waited = await server.start("sync", "main", "--wait", "--timeout", "2s")
            assert f"web:typo until {first}; check its tag" in " ".join(waited.output.split())

    run(main())
