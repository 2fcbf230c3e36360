"""A new `backup` key says whether its service's host folders belong to it. One that already runs blocks nothing."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from stackd.base.errors import StackdError
from stackd.manager.views.hazards import finders
from tests.support.builders.live_manager import play
from tests.support.builders.planned_source import PlannedSource, app

MEDIA = "volumes: ['/srv/media:/media']"


def backup(keys=MEDIA, more="", schedule="@daily", extension=""):
    return app("web:1", f"{keys}, x-stackd: {{{extension} backup: {{schedule: '{schedule}', {more}}}}}")


async def a_source(manager):
    return await PlannedSource(manager).add(allowed=("/srv",))


@pytest.mark.parametrize(
    "text",
    [
        backup(more="folders: []"),
        backup(more="folders: [/media]"),
        backup("volumes: ['/srv/media:/media:ro']"),
        backup("volumes: ['/srv/logs:/app/logs']"),
        backup(f"{MEDIA}, deploy: {{mode: global}}"),
        backup(extension="volumes: {host_folders: synced},"),
        f"""\
services:
  web: {{image: "web:1", {MEDIA}, x-stackd: {{backup: {{schedule: "@daily"}}}}}}
  worker: {{image: "web:1", {MEDIA}, x-stackd: {{backup: {{schedule: "@daily", folders: [/media]}}}}}}
""",
    ],
)
def test_backup_that_leaves_no_question_is_deployed(text):
    async def story(manager):
        await (await a_source(manager)).push({"shop.yaml": text})
        assert "shop" in manager.view.stacks
        assert not finders.running_hazards(manager.view, "shop")

    play(story)


def test_new_backup_of_a_service_with_a_host_folder_waits_for_a_choice():
    async def story(manager):
        source = await a_source(manager)
        await source.push({"shop.yaml": app("web:1", MEDIA)})
        with pytest.raises(StackdError, match="leaves out the host folders at /media"):
            await source.push({"shop.yaml": backup()})
        assert manager.service("shop_web").settings.backup is None

    play(story)


def test_backup_that_runs_without_a_choice_may_be_changed():
    async def story(manager):
        source = await a_source(manager)
        with patch.object(finders, "FINDERS", ()):
            await source.push({"shop.yaml": backup()})
        await source.push({"shop.yaml": backup("volumes: ['/srv/media:/media', '/srv/more:/more']", schedule="@hourly")})
        assert manager.service("shop_web").settings.backup.schedule == "@hourly"
        assert [hazard.code for hazard in finders.running_hazards(manager.view, "shop")] == ["backup.folder.unnamed"]

    play(story)
