"""The wait of a task for a missing volume, on a manager whose restores never end by themselves."""

from __future__ import annotations

import asyncio

import pytest

from stackd.engine.admit import inputs
from stackd.engine.admit.inputs import ReportMissingVolume
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.state.status import VolumeBackup
from stackd.engine.state.volumes.missing_volumes import open_restores
from tests.support.builders.live_manager import NODE, play
from tests.support.builders.managed_cluster import ADMIN
from tests.support.builders.planned_source import PlannedSource, app

RESTORED = "x-stackd: {backup: {schedule: '@daily'}, volumes: {when_missing: restore}}"


def shop(*volumes, image="app:1"):
    mounts = [f"{name}:/{name}" for name in volumes]
    return {"shop.yaml": app(image, f"volumes: {mounts}, {RESTORED}") + f"volumes: { {name: {} for name in volumes} }"}


async def deploy(source, files):
    source.commit(files)
    await source.sync()


async def restore(manager, name):
    await manager.submit(
        inputs.RecordRestore(name=name, node=NODE, backup=VolumeBackup(target="nas"), principal=ADMIN.principal)
    )


def test_a_task_starts_only_when_all_its_volumes_are_restored():
    async def story(manager):
        await deploy(await PlannedSource(manager).add(), shop("data", "logs"))
        await restore(manager, "shop_data")
        await manager.submit(ReportMissingVolume(name="shop_logs", error="unreachable"))
        assert [(one.volume, one.group) for one in open_restores(manager.view)] == [("shop_logs", ("shop_data", "shop_logs"))]
        assert not manager.tasks()[0].node_id
        await restore(manager, "shop_logs")
        await manager.settle()

    play(story)


def test_an_answer_about_an_earlier_version_allows_no_empty_start():
    async def story(manager):
        await deploy(source := await PlannedSource(manager).add(), shop("data"))
        asked = manager.service().updated_at
        await deploy(source, shop("data", image="app:2"))
        await manager.submit(ReportMissingVolume(name="shop_data", absent_at=asked))
        assert not any(task.node_id for task in manager.tasks())
        await manager.submit(ReportMissingVolume(name="shop_data", absent_at=manager.service().updated_at))
        await manager.settle()

    play(story)


def test_an_update_outlasts_a_restore_that_takes_longer_than_its_deadline():
    async def story(manager):
        await (source := await PlannedSource(manager).add()).push(shop())
        source.commit(shop("data"))
        assert not (await source.plan()).services[0].blocked
        await source.sync()
        await asyncio.sleep(3600)
        assert latest_revision(manager.view, "main").state == "rolling"
        await restore(manager, "shop_data")
        await manager.until(lambda: latest_revision(manager.view, "main").state == "converged")

    play(story)


@pytest.mark.parametrize("is_update", [False, True])
def test_a_restore_that_keeps_failing_fails_the_deployment_at_its_deadline_and_the_task_keeps_waiting(is_update):
    async def story(manager):
        source = await PlannedSource(manager).add()
        if is_update:
            await source.push(shop())
        await deploy(source, {"shop.yaml": shop("data")["shop.yaml"] + "\nx-stackd: {on_failure: keep}"})
        await manager.submit(ReportMissingVolume(name="shop_data", error="unreachable"))
        await asyncio.sleep(590)
        assert latest_revision(manager.view, "main").state == "rolling"
        await asyncio.sleep(1200)
        revision = latest_revision(manager.view, "main")
        assert revision.state == "failed"
        assert "cannot restore volume shop_data: unreachable" in revision.message
        await restore(manager, "shop_data")
        await manager.until(lambda: latest_revision(manager.view, "main").state == "converged")

    play(story)
