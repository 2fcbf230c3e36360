"""A deployment that is paused, or has partly failed, has the same state in every report."""

import asyncio
import json
import re

import pytest

from tests.explore import virtual_cli
from tests.explore.hints.server import Server
from tests.explore.search import replay
from tests.explore.world import Command
from tests.support.simulator.loop import run


def slow_service(image):
    """Return a service whose update is still under way when `Server.deploy` returns."""
    return {"image": image, "deploy": {"replicas": 3, "update_config": {"delay": "40s"}}}


async def finished(shop, line):
    command = Command(tuple(line.split()))
    await virtual_cli.run_command(command, shop)
    return command


async def states(shop):
    """Return the state of the newest deployment in `history`, and those of its source in `status` and `source ls`."""
    found = []
    for line in ("history", "status", "source ls"):
        table = (await finished(shop, line)).output
        row = re.search(r"^(\w+ +main|main +git) .*", table, re.MULTILINE)[0]
        found += re.findall("rolling|paused|failed|converged", row)
    return found


@pytest.mark.parametrize(
    ("interrupt", "resume"), [("service pause shop_web", "service resume shop_web"), ("stop shop_web", "start shop_web")]
)
def test_deployment_is_paused_once_its_other_services_are_done(interrupt, resume):
    async def main():
        async with Server(uses_git=True).running() as shop:
            await shop.deploy(web=slow_service("web:1"), worker=slow_service("worker:1"))
            await shop.deploy(web=slow_service("web:2"), worker=slow_service("worker:2"))
            waiting = asyncio.ensure_future(finished(shop, "sync main --wait"))
            await shop.type(interrupt)
            assert await states(shop) == ["rolling"] * 3
            assert not waiting.done()

            assert (await waiting).exit_code == 5
            assert await states(shop) == ["paused"] * 3
            (source,) = json.loads((await finished(shop, "status -o json")).output)["sources"]
            assert (source["state"], source["standing"]) == ("rolling", "rolling")  # as released

            await shop.type(resume)
            assert (await finished(shop, "sync main --wait")).exit_code == 0
            assert await states(shop) == ["converged"] * 3

    run(main())


def test_deployment_has_failed_while_its_other_services_are_still_updated():
    async def main():
        async with Server(uses_git=True).running() as shop:
            shop.obstruct("worker:2")
            for tag in (1, 2):
                db = {"image": f"db:{tag}", "volumes": ["data:/data"]}
                await shop.deploy(web=slow_service(f"web:{tag}"), worker={"image": f"worker:{tag}"}, db=db)
            assert await states(shop) == ["failed"] * 3

    run(main())


@pytest.mark.parametrize("shape", ["stop-first", "canary", "web.apply"])
@pytest.mark.parametrize("step", ["+pause", "+stop"])
def test_exit_code_of_an_interrupted_release_agrees_with_its_history(shape, step):
    assert replay(f"{shape} good {step}") == {}
