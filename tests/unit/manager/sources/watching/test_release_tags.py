"""What the cluster stores about release tags, in virtual time."""

from dataclasses import replace
from unittest import mock

from stackd.base.errors import Unavailable
from stackd.manager.views.releases.revisions import history
from tests.support.builders.gated_source import GatedSource
from tests.support.builders.live_manager import play
from tests.support.builders.planned_source import app


class TaggedSource(GatedSource):
    tag = "v1"

    async def snapshot(self, commit=""):
        return replace(await super().snapshot(commit), tag=self.tag)

    async def release(self, tag, settings=""):
        self.tag = tag
        await self.change(settings, shop=app(tag))


def test_a_deployment_has_its_tag_even_if_the_leader_fails_before_its_report():
    async def story(manager):
        source = await TaggedSource(manager).start(ref="tags:v*")
        with mock.patch.object(source.poller, "_report", side_effect=Unavailable("manager.overloaded", "overloaded")):
            await source.release("v2")
        assert [revision.tag for revision in history(manager.view)] == ["v2", "v1"]

    play(story)


def test_tags_wait_for_a_window_and_one_that_left_the_history_is_forgotten():
    async def story(manager):
        source = await TaggedSource(manager).start(ref="tags:v*")
        await source.release("v2", source.window)
        await source.release("v3")
        assert (source.images()["shop"], source.waits()) == ("v1", {"shop": "window"})
        await source.open_window()
        assert source.images()["shop"] == "v3"
        assert [tag for _, tag in source.status.tags] == ["v1", "v3"]

    play(story)
