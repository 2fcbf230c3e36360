"""`restart: "no"` from the file to the host: a seed runs once, and a server with a stray "no" survives planned work."""

import asyncio
from unittest import mock

import pytest
from msgspec.structs import replace

from tests.explore.hints.server import Server
from tests.explore.hints.stories.story import DATA, NEWER, WEB
from tests.support.simulator.loop import run

NO = {"restart": "no"}
SEED = {"image": "seed:exits-0-after-1s"} | DATA
AFTER_SEED = {"depends_on": ["seed"]}
OWNERS = pytest.mark.parametrize("uses_git", [True, False], ids=["git", "apply"])


def play(story, uses_git=False):
    """Run a story with a server, and a list of the images that its host has started."""

    async def main():
        server, started = Server(uses_git=uses_git), []
        server.host.watchers.append(lambda _host, container: started.append(container.image))
        async with server.running():
            await story(server, started)

    run(main())


async def set_availability(server, *availabilities):
    for availability in availabilities:
        await server.start("node", "update", "--availability", availability, server.host.hostname)
        await asyncio.sleep(60)


def running(server):
    return sorted(container.image for container in server.host.containers.values() if container.running)


@OWNERS
def test_seed_runs_once_whatever_happens_to_its_stack_and_node(uses_git):
    async def story(server, started):
        seed = SEED | NO | {"depends_on": ["db"]}
        await server.deploy(db={"image": "postgres:1"}, seed=seed, web=WEB | DATA | AFTER_SEED)
        assert (running(server), await server.problems()) == (["postgres:1", "web:1"], [])
        await server.deploy(db={"image": "postgres:2"}, seed=seed, web=NEWER | DATA | AFTER_SEED)
        await set_availability(server, "drain", "active")
        for command in ("stop", "start"):
            await server.start(command, "shop")
            await asyncio.sleep(60)
        await server.set_powered(0, False)
        await server.set_powered(0, True)
        await asyncio.sleep(120)
        assert (running(server), await server.problems()) == (["postgres:2", "web:2"], [])
        assert started.count(SEED["image"]) == 1
        await server.start("restart", "shop_seed")
        await asyncio.sleep(60)
        assert started.count(SEED["image"]) == 2

    play(story, uses_git)


def test_server_returns_after_a_drain_but_not_after_a_crash():
    async def story(server, _started):
        await server.deploy(web=WEB | NO)
        await set_availability(server, "drain", "active")
        assert running(server) == ["web:1"]
        server.obstruct("web:1")
        server.obstructed.clear()
        assert "not restarted" in (await server.meet("given-up")).what

    play(story)


@OWNERS
def test_added_key_applies_at_once(uses_git):
    async def story(server, started):
        await server.deploy(seed=SEED)
        await server.deploy(seed=SEED | NO)
        runs = len(started)
        await asyncio.sleep(300)
        assert (len(started), await server.problems()) == (runs, [])

    play(story, uses_git)


@pytest.mark.parametrize("change", [NEWER, {"x-stackd": {"confirm": ["restart"]}}], ids=["release", "confirm"])
def test_service_of_the_previous_release_keeps_its_task_and_restarts_until_it_changes(change):
    async def story(server, started):
        with mock.patch("stackd.engine.admit.commands.releases.deployment_writer.replace", as_previous_release):
            await server.deploy(web=WEB, api={"image": "api:1"})
        for image in ("api:2", "api:3"):
            await server.deploy(web=WEB | NO, api={"image": image})
        assert started.count("web:1") == 1
        assert "shop_web runs without restart: no until its next change" in (await server.start("status")).output
        await server.deploy(web=WEB | NO | change, api={"image": "api:3"})
        view = server.cluster.view
        assert view.specs[view.service_named("shop_web").spec].spec.restart.condition == "none"
        assert "runs without" not in (await server.start("status")).output

    def as_previous_release(record, **fields):
        fields.pop("lists_restart_no", None)
        return replace(record, **fields)

    play(story)
