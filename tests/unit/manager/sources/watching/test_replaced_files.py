"""Tests that a mounted file which is replaced in a watched directory reaches its tasks."""

from __future__ import annotations

import pytest

from stackd.gitops.settings.file import read_settings
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.sources.watching.replaced_files import InodeRecord, ReplacedFiles
from stackd.util.files import write_atomic
from tests.support.builders.live_manager import at_once, play
from tests.support.builders.spec import load, service_file


@pytest.mark.parametrize(("settings", "restarts", "warnings"), [(b"{}", 1, 0), (b"approval: manual", 0, 1)])
def test_replaced_file_restarts_its_service_once_unless_changes_must_wait(tmp_path, settings, restarts, warnings):
    page, stack = tmp_path / "page", load(service_file("volumes: ['./page:/page:ro']"), directory=str(tmp_path))
    snapshot = SourceSnapshot("one", stacks=(stack,), settings=read_settings(settings))

    async def story(manager):
        async def poll():
            record = InodeRecord(tmp_path / "record", at_once)
            files = ReplacedFiles(manager.writer, "main", tmp_path, record.find_replaced)  # as in a new daemon
            await files.scan(snapshot)
            found = await files.refresh(snapshot, manager.writer.now)
            return manager.view.specs[manager.service().spec].spec.force, len(found)

        page.write_text("old")
        await manager.deploy_from_source(stack.spec)
        await manager.settle()
        assert await poll() == (0, 0), "an upgrade alone restarts nothing"
        page.write_text("edited in place")
        assert await poll() == (0, 0)
        write_atomic(page, b"new")
        assert [await poll(), await poll()] == [(restarts, warnings)] * 2
        await manager.settle()
        assert await poll() == (restarts, warnings)

    play(story)
