"""Sources while a manager still runs the previous release, and may lead again."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.state.values import Role
from tests.support.builders.engine import a_node
from tests.support.builders.planned_source import app
from tests.unit.manager.sources.upgrade.upgraded_source import before_upgrade


async def add_managers(source):
    registration = source.manager.registration()
    for number in (2, 3):
        node = replace(a_node(number), role=Role.MANAGER)
        description = replace(registration.description, hostname=f"host{number}", executors=())
        await source.manager.submit(replace(registration, id=node.id, node=node, description=description))


def test_what_a_returning_leader_of_the_previous_release_deploys_isnt_deployed_again():
    async def story(source):
        await add_managers(source)
        await source.poll()
        with source.previous_release():
            await source.change(blog=app("blog:2"))
            assert source.images()["blog"] == "blog:2"
            await source.roll_back("blog")
        releases = source.releases()
        await source.finish_upgrade()
        assert (source.releases(), source.images()["blog"]) == (releases, "blog:1")

    before_upgrade(story)
