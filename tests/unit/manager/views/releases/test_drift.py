"""A stack that runs what its files ask for, and works, is healthy and synced."""

from random import Random

import pytest
from msgspec.structs import replace

from stackd.engine.state.draft import Draft
from stackd.engine.state.releases.definitions import as_running
from stackd.engine.state.releases.history import current_manifest
from tests.support.builders.planned_source import app
from tests.support.builders.team import ROLLS_BACK


async def summary(team, stack="shop"):
    status = await team.read(f"status {stack}")
    return status["health"], status["sync"], [problem["kind"] for problem in status["problems"]]


@pytest.mark.parametrize("settings", ["", "on_failure: revert"])
def test_git_revert_ends_a_rollback(tell, settings):
    async def story(team):
        await team.push(shop=app("bad", ROLLS_BACK))
        assert (await summary(team))[:2] == ("degraded", "out-of-sync")
        await team.run("wait shop", 6)
        await team.wait(await team.push(shop=app()), 0)
        assert await summary(team) == ("healthy", "synced", [])
        await team.run("wait shop", 0)

    tell(story, settings)


def test_undoing_a_manual_change_ignores_the_fallbacks_of_an_earlier_release(tell):
    async def story(team):
        await team.push(shop=app("bad", ROLLS_BACK))
        (hold,) = team.manager.view.sources["main"].held_stacks
        assert hold.fallbacks
        await team.push(shop=app("app:2", ROLLS_BACK))
        await team.run("service update shop_web --image app:3 --override", 0)

        view = Draft(team.manager.view, team.manager.view.now, Random(0))
        view.put(replace(view.sources["main"], held_stacks=(hold,)))
        current = current_manifest(view, "shop")
        assert as_running(view, current) == current

    tell(story, "on_failure: keep")


def test_applying_the_old_file_ends_a_rollback(tell, tmp_path):
    async def story(team):
        for image, code in (("app:1", 0), ("bad", 6), ("app:1", 0)):
            (tmp_path / "wiki.yaml").write_text(app(image, ROLLS_BACK))
            await team.run(f"apply -f {tmp_path}/wiki.yaml", code)
        assert await summary(team, "wiki") == ("healthy", "synced", [])

    tell(story)


def test_manual_change_that_was_rolled_back_is_only_a_warning_until_the_next_sync(tell):
    async def story(team):
        await team.push(shop=app("app:2", ROLLS_BACK))
        await team.run("service update shop_web --image bad --override", 6)
        assert await summary(team) == ("healthy", "synced", ["rolled-back"])
        await team.run("sync main --wait", 0)
        assert await summary(team) == ("healthy", "synced", [])

    tell(story)


def test_manual_change_that_a_person_has_undone_is_no_drift(tell):
    async def story(team):
        await team.run("service update shop_web --image app:2 --override", 0)
        assert await summary(team) == ("healthy", "out-of-sync", ["by-hand"])
        await team.run("service rollback shop_web --override", 0)
        assert await summary(team) == ("healthy", "synced", [])

    tell(story)
