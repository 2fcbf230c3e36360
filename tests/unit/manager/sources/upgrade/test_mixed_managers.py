"""While a manager runs the previous release, what it would read differently waits."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.state.values import Role
from tests.support.builders.engine import a_node
from tests.support.builders.planned_source import app
from tests.unit.manager.sources.upgrade.upgraded_source import before_upgrade

LINE = 'x-stackd: {defaults: "1.3"}\n'


async def add_managers(source):
    registration = source.manager.registration()
    for number in (2, 3):
        node = replace(a_node(number), role=Role.MANAGER)
        description = replace(registration.description, hostname=f"host{number}", executors=())
        await source.manager.submit(replace(registration, id=node.id, node=node, description=description))


def test_commit_to_a_stack_without_the_line_waits_for_the_last_manager_and_others_go_on():
    async def story(source):
        await add_managers(source)
        await source.poll()
        assert (source.waits(), source.status.error) == ({}, "")
        await source.change(blog=app("blog:2"), news=app("news:1"), wiki=LINE + app("wiki:2"))
        assert source.images() == {"shop": "web:1", "blog": "blog:1", "wiki": "wiki:2"}
        assert [wait.describe() for wait in source.status.waits] == [
            "blog is waiting for the upgrade of all managers",
            "news is waiting for the upgrade of all managers",
        ]
        await source.approve(at_once=True)
        await source.poll()
        assert source.images()["blog"] == "blog:1"
        await source.finish_upgrade()
        assert source.images() == {"shop": "web:1", "blog": "blog:2", "news": "news:1", "wiki": "wiki:2"}

    before_upgrade(story)


def test_a_list_of_public_ports_needs_no_upgraded_managers():
    async def story(source):
        await add_managers(source)
        await source.change(wiki='x-stackd: {defaults: "1.3", public_ports: []}\n' + app("wiki:2"))
        assert (source.images()["wiki"], source.status.error) == ("wiki:2", "")
        await source.finish_upgrade()
        assert source.releases()["wiki"] == 2

    before_upgrade(story)


def test_what_a_returning_leader_of_the_previous_release_deploys_isnt_deployed_again():
    async def story(source):
        await add_managers(source)
        await source.change(blog=app("blog:2"))
        with source.previous_release():
            await source.sync_by_hand()
            assert source.images()["blog"] == "blog:2"
            await source.roll_back("blog")
        releases = source.releases()
        await source.finish_upgrade()
        assert (source.releases(), source.images()["blog"]) == (releases, "blog:1")

    before_upgrade(story)
