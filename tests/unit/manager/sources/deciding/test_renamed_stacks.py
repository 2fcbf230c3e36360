"""A stack that is named after its repository can keep that name when the repository is renamed."""

import re

import pytest

from stackd.engine.state.sources.reasons import sync_error
from tests.support.builders.planned_source import app

STACKS = {
    "plain": app(),
    "route": app(more="x-stackd: {route: 'ops.example.org:80'}"),
    "port": app(more="ports: ['8080:80']"),
    "volume": app(more="volumes: ['rows:/rows']") + "volumes: {rows: {}}\n",
}
UPDATE = "source update main --git https://example.org/store.git"


@pytest.mark.parametrize("settings", ["{}", "on_error: skip-stack"])
@pytest.mark.parametrize("kind", STACKS)
def test_printed_line_keeps_the_name_of_a_stack(tell, kind, settings):
    async def story(team):
        await team.push(compose=STACKS[kind], **{".stackd": settings})
        service = team.manager.service("ops_web").id
        team.source.repository_name = "store"
        line = re.search("`(names: .*?)`", await team.run(UPDATE))[1]
        error = sync_error(team.manager.view.source_statuses["main"]).message
        assert not error or line in error
        await team.push(compose=STACKS[kind].replace("app:1", "app:2"), **{".stackd": line})
        assert team.source.images()["ops"] == "app:2"
        assert team.manager.service("ops_web").id == service
        assert "renames the stack" not in await team.run("status")

    tell(story)


def test_new_location_with_the_same_names_gives_no_warning(tell):
    async def story(team):
        await team.push(compose=app())
        assert "names:" not in await team.run(UPDATE, 0)

    tell(story)
