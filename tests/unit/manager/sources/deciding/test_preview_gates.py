"""The guards of production's visitors and data don't hold up a pull request's preview."""

import pytest

from stackd.base.errors import StackdError
from stackd.engine.state.values.source_previews import PreviewOrigin, PreviewSettings
from tests.support.builders.live_manager import play
from tests.support.builders.planned_source import PlannedSource, app

ORIGIN = PreviewOrigin(parent="main", number=7, id="abc123", settings=PreviewSettings(hosts=("pr-{number}.test",)))


async def a_preview(manager):
    preview = await PlannedSource(manager, "main-pr-7").add(environment="preview", suffix="-pr-7", preview_of=ORIGIN)
    preview.variables = ORIGIN.variables
    return preview


def test_a_preview_needs_no_overlay_and_waits_for_no_window_or_consent():
    def with_volume(image, name):
        return app(image, f"volumes: ['{name}:/data']") + f"volumes: {{{name}: {{}}}}\n"

    async def story(manager):
        preview = await a_preview(manager)
        await preview.push({"shop.yaml": with_volume("app:1", "old"), "a.yaml": app(), "b.yaml": app()})
        settings = "{prune_limit: 1, windows: [{days: sun, from: '03:17', to: '03:27'}]}"
        await preview.push({"shop.yaml": with_volume("app:2", "new"), "a.yaml": None, "b.yaml": None, ".stackd.yaml": settings})
        assert preview.images() == {"shop-pr-7": "app:2"}

    play(story)


def test_a_build_argument_can_have_the_host_name_of_the_preview():
    async def story(manager):
        preview = await a_preview(manager)
        stack = "services: {web: {build: {context: ., args: {SITE: '${STACKD_PREVIEW_HOST}'}}}}"
        await preview.push({"shop.yaml": stack, "Dockerfile": "FROM scratch\nARG SITE\n", ".stackd.yaml": "build: true"})
        (build,) = manager.view.builds.values()
        assert dict(build.recipe.args)["SITE"] == "pr-7.test"

    play(story)


def test_a_preview_is_stopped_only_by_a_hazard_that_its_pull_request_introduces():
    inherited = app("app:1", "command: [run, '${TOKEN}']")

    async def story(manager):
        main = await PlannedSource(manager).add()
        main.variables = {"TOKEN": "only production has it"}
        await main.push({"shop.yaml": inherited})
        preview = await a_preview(manager)
        preview.commits = dict(main.commits)
        await preview.push({"shop.yaml": inherited.replace("app:1", "app:2")})
        with pytest.raises(StackdError, match='"OWNER" is not set') as refusal:
            await preview.push({"shop.yaml": app("app:3", "command: [run, '${TOKEN}'], environment: {OWNER: '${OWNER}'}")})
        assert "TOKEN" not in refusal.value.message
        assert preview.images() == {"shop-pr-7": "app:2"}

    play(story)
