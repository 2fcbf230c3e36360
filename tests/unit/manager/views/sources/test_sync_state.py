"""A stack whose change waits is not synced, in `status` and in the list of stacks."""

import pytest

from tests.support.builders.planned_source import app


async def unsynced(team):
    states = {stack["name"]: stack["sync"] for stack in (await team.read("status"))["stacks"]}
    assert {stack["name"]: stack["sync"] for stack in (await team.read("stack ls"))["items"]} == states
    return {name: state for name, state in states.items() if state != "synced"}


@pytest.mark.parametrize("settings", ["approval: manual", "windows: [{from: '11:00', to: '11:01'}]"])
def test_only_the_stack_that_waits_is_out_of_sync_until_it_is_deployed_or_its_change_is_withdrawn(tell, settings):
    async def story(team):
        await team.push(shop=app("app:2"))
        assert await unsynced(team) == {"shop": "out-of-sync"}
        await team.push(shop=app(), blog=app("app:2"))
        assert await unsynced(team) == {"blog": "out-of-sync"}
        await team.run("approve main --now --yes", 0)
        await team.run("sync main --wait", 0)
        assert await unsynced(team) == {}

    tell(story, settings)


def test_a_commit_that_waits_as_a_whole_leaves_the_other_stacks_synced(tell):
    async def story(team):
        await team.run("approve main --yes", 0)
        await team.push(shop=app("app:2"))
        assert await unsynced(team) == {"shop": "out-of-sync"}
        await team.run("approve main --yes", 0)
        assert await unsynced(team) == {}

    tell(story, needs_approval=True)


def test_stacks_whose_removal_waits_are_out_of_sync(tell):
    async def story(team):
        await team.push(shop=None, blog=None)
        assert await unsynced(team) == {"shop": "out-of-sync", "blog": "out-of-sync"}

    tell(story)
