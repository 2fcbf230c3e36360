"""A service's volumes are backed up at one moment."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from stackd.api.agent.volumes import (
    BACKUP_FEATURE,
    BackUp,
    BackupResult,
    BackUpTogether,
    VolumeReport,
)
from stackd.api.control.backups import ADD_BACKUP_TARGET, AddTargetRequest
from stackd.backup.repository import Repository
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import Duration
from stackd.engine.admit.inputs import RaiseLevel
from stackd.manager.dispatcher.volume_streams import VolumeOperations
from stackd.manager.volumes.backup_scheduler import VolumeBackupScheduler
from stackd.manager.volumes.backups import VolumeBackups
from stackd.manager.volumes.surveys import TargetSurveyor
from stackd.spec.stack import Mount, MountType, StackSpec
from tests.support.builders.live_manager import ANN, play
from tests.support.simulator.loop import VirtualClock
from tests.unit.manager.volumes.backup_scheduler_support import a_service


class Node:
    """An agent that lists the volumes of each backup that has worked. It lacks the volume `missing`."""

    def __init__(self, missing):
        self.missing = missing
        self.made = []
        self.works = VolumeOperations(self._hear)

    def _hear(self, request):
        report = VolumeReport(number=request.number, is_over=True)
        if isinstance(request.work, BackUp | BackUpTogether):
            is_single = isinstance(request.work, BackUp)
            names = [order.volume for order in ((request.work,) if is_single else request.work.orders)]
            made = [BackupResult(snapshot=name, size_bytes=1, added_bytes=1, held_ns=Duration(0)) for name in names]
            if self.missing in names:
                report = replace(report, code="backup.volume.missing", error="it is gone")
            else:
                self.made.append("+".join(sorted(names)))
                report = replace(report, made=made[0]) if is_single else replace(report, made_together=tuple(made))
        self.works.on_message(report)


def with_volumes(name, *volumes):
    service = a_service(name, "0 * * * *")
    mounts = tuple(Mount(type=MountType.VOLUME, source=volume, target=f"/{volume}") for volume in volumes)
    return replace(service, task=replace(service.task, container=replace(service.task.container, mounts=mounts)))


@pytest.mark.parametrize(
    ("missing", "backups"), [("", ["data+log", "index+media+queue"]), ("log", ["data", "index+media+queue"])]
)
def test_volumes_that_a_service_links_are_backed_up_in_one_request(missing, backups):
    async def story(manager):
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        registration = manager.registration()
        features = {*registration.description.features, BACKUP_FEATURE}
        description = replace(registration.description, features=tuple(sorted(features)))
        await manager.submit(replace(registration, description=description))
        node = manager.logs.volumes = Node(missing)
        nas = AddTargetRequest(name="nas", repository=Repository(location="/nas", password="x"))
        await manager.calls.call(ADD_BACKUP_TARGET, nas, ANN)
        services = with_volumes("db", "data", "log"), with_volumes("web", "index", "media"), with_volumes("x", "media", "queue")
        await manager.apply(StackSpec(name="shop", services=services))
        runner = VolumeBackups(lambda: manager.view, manager.writer.execute, manager.key, manager.logs.session)
        await TargetSurveyor(manager.writer, runner).survey(runner.target("nas"))
        await manager.settle()
        scheduler = asyncio.create_task(VolumeBackupScheduler(manager.writer, runner, VirtualClock()).controller.run())
        await asyncio.sleep(3700)
        scheduler.cancel()
        assert sorted(node.made) == backups
        for copy in manager.view.volumes.values():
            assert (copy.backup.snapshot, copy.backup.error) == (
                ("", "it is gone") if copy.name == missing else (copy.name, "")
            )

    play(story)
