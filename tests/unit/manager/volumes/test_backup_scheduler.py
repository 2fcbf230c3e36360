"""Tests of scheduled volume backups and removal of old snapshots."""

from __future__ import annotations

import asyncio

import msgspec

from stackd.api.agent.volumes import BACKUP_FEATURE, BackUp, BackupResult, ExpireSnapshots, VolumeReport, VolumeRequest
from stackd.api.control.backups import ADD_BACKUP_TARGET, AddTargetRequest
from stackd.backup.repository import Repository
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import HOUR, SECOND, Duration
from stackd.engine.admit.inputs import RaiseLevel
from stackd.manager.core.reply import accepted
from stackd.manager.dispatcher.volume_streams import VolumeOperations
from stackd.manager.views.volumes.backups import backup_problems
from stackd.manager.volumes.backup_policy import backup_ages
from stackd.manager.volumes.backup_scheduler import VolumeBackupScheduler
from stackd.manager.volumes.backups import VolumeBackups
from stackd.manager.volumes.surveys import TargetSurveyor
from stackd.spec.stack import (
    Keep,
    StackSpec,
)
from tests.support.builders.live_manager import ANN, LiveManager, play
from tests.support.simulator.loop import VirtualClock
from tests.unit.manager.volumes.backup_scheduler_support import a_service

MAKING_SECONDS = 600


class SlowNode:
    """Fake agent that takes ten minutes per backup. Backups of the volume `broken` fail in their pre-backup command."""

    broken = "shop_mail"

    def __init__(self) -> None:
        self.at_work = 0
        self.refusal = ""
        self.made: list[tuple[float, str]] = []
        self.tidied: list[tuple[int, ExpireSnapshots]] = []
        self.works = VolumeOperations(self._hear)

    def _hear(self, request: VolumeRequest) -> None:
        loop, over = asyncio.get_running_loop(), VolumeReport(number=request.number, is_over=True)
        if isinstance(request.work, BackUp):
            self.at_work += 1
            self.made.append((loop.time(), request.work.volume))
            if request.work.volume == self.broken:
                over = msgspec.structs.replace(over, code="backup.before.failed", error="no such database")
            loop.call_later(MAKING_SECONDS, self._finish, over)
            return
        if isinstance(request.work, ExpireSnapshots):
            self.tidied.append((self.at_work, request.work))
            over = msgspec.structs.replace(over, code="backup.repository.failed", error=self.refusal)
        self.works.on_message(over)

    def _finish(self, over: VolumeReport) -> None:
        self.at_work -= 1
        made = None if over.error else BackupResult(snapshot="a", size_bytes=1, added_bytes=1, held_ns=Duration(0))
        self.works.on_message(msgspec.structs.replace(over, made=made))


def test_scheduled_backups_run_and_old_snapshots_are_removed_only_while_the_repository_is_idle() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        registration = manager.registration()
        features = (*registration.description.features, BACKUP_FEATURE)
        able = msgspec.structs.replace(registration.description, features=features)
        await manager.submit(msgspec.structs.replace(registration, description=able))
        node = manager.logs.volumes = SlowNode()
        nas = AddTargetRequest(name="nas", repository=Repository(location="/nas", password="x"))
        await manager.calls.call(ADD_BACKUP_TARGET, nas, ANN)
        services = (a_service("db", "0 * * * *"), a_service("files", "5 */2 * * *"), a_service("mail", "0 * * * *"))
        await manager.apply(StackSpec(name="shop", services=services))

        async def command(*inputs: object) -> None:
            for reply in await manager.submit(*inputs):
                accepted(reply)

        backups = VolumeBackups(lambda: manager.view, command, manager.key, manager.logs.session)
        await TargetSurveyor(manager.writer, backups).survey(backups.target("nas"))
        await manager.settle()
        scheduler = asyncio.create_task(VolumeBackupScheduler(manager.writer, backups, VirtualClock()).controller.run())
        await asyncio.sleep(6.5 * HOUR / SECOND)
        volumes = [name for _, name in node.made]
        assert (volumes.count("shop_db"), volumes.count("shop_files")) == (6, 4)
        assert "shop_mail" in volumes, "it fails, and so none of its snapshots goes"
        assert {at_work for at_work, _ in node.tidied} == {0}
        assert {work.label for _, work in node.tidied} == {"shop_db", "shop_files"}
        assert all(work.keep == Keep(daily=7) and not work.prune for _, work in node.tidied)
        hours = {name: age // HOUR for (name, _), age in backup_ages(manager.view, manager.writer.now).items()}
        assert hours == {"shop_db": 0, "shop_files": 0, "shop_mail": 6}

        for node.refusal, warnings in (("Access Denied", [("know", "nas", "Access Denied")]), ("", [])):
            await asyncio.sleep(3 * HOUR / SECOND)
            problems = backup_problems(manager.view, manager.view.now)
            assert [(one.level, one.subject, one.why) for one in problems if one.kind == "backup-retention"] == warnings
        scheduler.cancel()

    play(story)
