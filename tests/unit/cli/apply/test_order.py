"""An `apply` of several stacks follows `needs`."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest

from tests.explore import virtual_cli
from tests.support.builders.ordered_stacks import NEEDS, platform, with_applying_team
from tests.support.builders.planned_source import PAUSES, app

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _in_directory(monkeypatch, tmp_path):
    for name, value in virtual_cli.REPLACEMENTS.items():
        monkeypatch.setattr(name, value)
    monkeypatch.chdir(tmp_path)
    write(platform=platform(), shop=app(), blog=app(), **{".stackd": NEEDS})


def write(**stacks):
    for name, text in stacks.items():
        Path(f"{name}.yaml").write_text(text)


def test_stacks_are_applied_in_order_and_reported_as_one():
    async def story(team):
        assert "not yet: shop is waiting for platform, which it needs" in await team.run("plan -f .", 0)
        output = await team.run("apply -f . -o json", 0)
        result = json.loads(output[output.index("{") :])
        assert sorted(result["services"]) == ["blog_web", "platform_migrate", "platform_web", "shop_web"]
        assert team.went_in_order("platform", "shop")
        assert team.manager.view.stacks["shop"].needs == ("platform",)
        assert "not yet" not in await team.run("plan -f .", 0)
        assert "No changes" in await team.run("apply -f .", 0)
        write(platform=platform(2), shop=app("app:2"))
        await team.run("apply -f . --detach", 0)
        assert team.went_in_order("platform", "shop")
        assert not team.release("shop").has_worked

    with_applying_team(story)


@pytest.mark.parametrize(("more", "code"), [("", 6), (PAUSES, 5)], ids=["reverted", "paused"])
def test_a_failed_platform_stops_the_command_also_when_it_is_repeated(more, code):
    async def story(team):
        await team.run("apply -f .", 0)
        write(platform=app("bad", more), shop=app("app:2"))
        for _ in range(2):
            assert "not deployed: shop" in await team.run("apply -f . --yes", code)
            assert team.release("shop").number == 1
        await team.run("apply -f shop.yaml", 0)
        assert team.release("shop").number == 2

    with_applying_team(story)


def test_an_unchanged_platform_blocks_nothing_even_if_it_is_down():
    async def story(team):
        await team.run("apply -f .", 0)
        await team.run("stop platform", 0)
        write(shop=app("app:2"))
        await team.run("apply -f . --detach", 0)
        await asyncio.sleep(30)
        assert team.release("shop").number == 2

    with_applying_team(story)


def test_a_port_that_moves_to_the_platform_takes_both_stacks_along():
    async def story(team):
        write(shop=app("app:1", "ports: ['8080:80']"))
        await team.run("apply -f .", 0)
        write(platform=app("db:2", "ports: ['8080:80']"), shop=app("app:2"))
        await team.run("apply -f . --yes", 0)
        assert team.release("platform").revision == team.release("shop").revision

    with_applying_team(story)


@pytest.mark.parametrize("command", ["validate", "apply"])
def test_an_unknown_name_and_a_cycle_are_errors_with_their_place(command):
    async def story(team):
        write(**{".stackd": "stacks:\n  shop: {needs: [platfrom]}\n"})
        output = await team.run(f"{command} -f .", 1)
        assert '.stackd.yaml:2:18: error[source.needs.unknown]: unknown stack "platfrom"' in output
        assert 'did you mean "platform"?' in output
        write(**{".stackd": "stacks:\n  shop: {needs: blog}\n  blog: {needs: shop}\n"})
        assert ".stackd.yaml:3:17: error[source.needs.cycle]" in await team.run(f"{command} -f shop.yaml", 1)

    with_applying_team(story)


def test_a_stack_that_exists_only_in_another_environment_is_known():
    async def story(team):
        Path("mail").mkdir()
        write(**{"mail/stack.test": "name: relay\n" + app()})
        write(**{".stackd": "environments: {test: {}, live: {}}\nstacks: {shop: {needs: relay}}"})
        await team.run("validate -f . --environment live", 0)
        await team.run("validate -f . --environment live --git", 0)

    with_applying_team(story)
