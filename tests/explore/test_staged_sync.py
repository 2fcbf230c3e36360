"""`sync --wait` of a source that follows staging reports the newest push, which staging hasn't seen yet."""

import asyncio
import json

import pytest

from tests.explore import virtual_cli
from tests.explore.hints.server import Server
from tests.explore.world import Command
from tests.support.simulator.host import ImageBehaviour
from tests.support.simulator.loop import run


class Pipeline(Server):
    def __init__(self, promote):
        super().__init__(uses_git=True)
        self.behaviours["web:bad"] = ImageBehaviour(exits_after=1, exit_code=1)
        self._settings = {"promote": promote, "environments": {"staging": {}, "live": {}}}

    def release(self, image, **keys):
        files = {".stackd.yaml": self._settings, "shop/stack.yaml": {"services": {"web": {"image": image, **keys}}}}
        self.push({name: json.dumps(content) for name, content in files.items()})

    async def sync_live(self, code, *options):
        command = Command(("sync", *options, "--wait"))
        await virtual_cli.run_command(command, self)
        assert command.exit_code == code, command.output
        return " ".join(command.output.split())


@pytest.fixture(params=["commit", "stack"])
def play(request):
    async def main(story):
        pipeline = Pipeline(request.param)
        async with pipeline.running():
            pipeline.release("web:1")
            add = f"source add --detach --git {pipeline.repository}"
            await pipeline.type(f"{add} staging --environment staging --suffix -staging")
            await pipeline.type(f"{add} live --environment live --after staging")
            await pipeline.sync_live(0, "live")
            await story(pipeline)

    return lambda story: run(main(story))


@pytest.mark.parametrize("selection", [("live",), ()])
def test_good_push_is_followed_through_staging(play, selection):
    async def story(pipeline):
        pipeline.release("web:2")
        await pipeline.sync_live(0, *selection)
        assert set(pipeline.images("shop_web")) == {"web:2"}

    play(story)


def test_crashing_push_has_the_result_of_staging_and_no_offer_to_approve_it(play):
    async def story(pipeline):
        pipeline.release("web:bad")
        for _ in range(2):
            output = await pipeline.sync_live(6, "live")
            assert "not promoted from staging" in output
            assert "git push" in output
            assert "approve" not in output
        assert set(pipeline.images("shop_web")) == {"web:1"}

    play(story)


def test_push_that_staging_refuses_is_no_success(play):
    async def story(pipeline):
        pipeline.release("web:2", replcas=2)
        assert "replcas" in await pipeline.sync_live(1, "live")

    play(story)


@pytest.mark.parametrize("gate", ["source update live --after-time 1h --detach", "source suspend staging"])
def test_time_and_people_are_not_awaited(play, gate):
    async def story(pipeline):
        await pipeline.type(gate)
        pipeline.release("web:2")
        began = asyncio.get_running_loop().time()
        await pipeline.sync_live(3, "live")
        assert asyncio.get_running_loop().time() - began < 60

    play(story)


def test_suspended_staging_is_no_failure_while_nothing_is_pushed(play):
    async def story(pipeline):
        await pipeline.type("source suspend staging")
        await pipeline.sync_live(0, "live")

    play(story)
