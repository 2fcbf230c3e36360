"""Helpers that `test_backup_pauses.py` shares with other tests."""

from __future__ import annotations

import asyncio

import msgspec

from stackd.api.agent.volumes import BACKUP_FEATURE
from stackd.manager.views.volumes.backups import backup_problems
from stackd.manager.volumes.backup_scheduler import VolumeBackupScheduler
from stackd.manager.volumes.backups import VolumeBackups
from stackd.spec.stack import BackupSettings, Keep, ServiceSettings
from tests.support.simulator.loop import VirtualClock
from tests.unit.manager.volumes.backup_handlers_support import SHOP

SCHEDULE = BackupSettings(schedule="* * * * *", keep=Keep(daily=7), before="pg_dump -f /data/app.dump")


def paused(view):
    return [one.subject for one in backup_problems(view, view.now) if one.kind == "backup-paused" and one.remind_daily]


async def schedule(manager):
    registration = manager.registration()
    described = msgspec.structs.replace(registration.description, features=(*registration.description.features, BACKUP_FEATURE))
    await manager.submit(msgspec.structs.replace(registration, description=described))
    service = msgspec.structs.replace(SHOP.services[0], settings=ServiceSettings(backup=SCHEDULE))
    await manager.apply(msgspec.structs.replace(SHOP, services=(service,)))


async def scheduled_work(manager, node):
    """Run the backup scheduler for three minutes, and return what it asked of the node."""
    node.asked.clear()
    backups = VolumeBackups(lambda: manager.view, manager.writer.execute, manager.key, manager.logs.session)
    scheduler = asyncio.create_task(VolumeBackupScheduler(manager.writer, backups, VirtualClock()).controller.run())
    await asyncio.sleep(180)
    scheduler.cancel()
    return node.asked
