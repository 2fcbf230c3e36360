"""The plan that `approve` shows announces no wait that the approval ends."""

import pytest

from tests.explore import virtual_cli
from tests.explore.hints.server import Server
from tests.explore.hints.stories.story import WEB
from tests.explore.world import Command
from tests.support.simulator.loop import run

APPROVAL = {"approval": "manual"}
WINDOW = {"windows": [{"from": "11:00", "to": "12:00"}]}


async def waits_in(server, line):
    command = Command(line.split())
    await virtual_cli.run_command(command, server)
    assert command.exit_code == 0, command.output
    return [text for text in command.output.splitlines() if text.startswith("not yet: ")]


@pytest.mark.parametrize(("settings", "option"), [(APPROVAL, ""), (WINDOW, "--now"), (APPROVAL | WINDOW, "--now")])
def test_approve_announces_no_wait_that_it_ends(settings, option):
    async def main():
        async with Server(uses_git=True).running() as server:
            await server.deploy(settings, web=WEB)
            assert await waits_in(server, "plan --source main")
            assert await waits_in(server, f"approve main --yes {option}") == []
            assert server.images("shop_web")

    run(main())


def test_approve_now_announces_no_wait_for_the_upstream_source():
    async def main():
        async with Server(uses_git=True).running() as server:
            await server.deploy(web=WEB)
            await server.type(f"source add live --detach --git {server.repository} --suffix -live --after main --after-time 1h")
            await server.meet("promotion")
            assert await waits_in(server, "approve live --now --yes") == []
            assert server.images("shop-live_web")

    run(main())
