"""Helpers that `test_backup_handlers.py` shares with other tests."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from stackd.api.agent.volumes import (
    BACKUP_FEATURE,
    BackUp,
    BackupResult,
    ListSnapshots,
    Restore,
    VolumeReport,
    VolumeRequest,
)
from stackd.api.control.backups import (
    ADD_BACKUP_TARGET,
    AddTargetRequest,
)
from stackd.backup.repository import Repository
from stackd.backup.snapshots import CONSISTENT_TAG, Snapshot
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import Duration, Instant
from stackd.engine.admit.inputs import RaiseLevel
from stackd.manager.dispatcher.volume_streams import VolumeOperations
from stackd.spec.stack import ContainerSpec, Mount, MountType, ServiceSpec, StackSpec, TaskSpec
from tests.support.builders.live_manager import ANN, LiveManager, play

NAS = Repository(location="/mnt/nas", password="s3cret")
MOUNTS = (Mount(type=MountType.VOLUME, source="shop_data", target="/data"),)
SHOP = StackSpec(
    name="shop", services=(ServiceSpec(name="web", task=TaskSpec(container=ContainerSpec(image="a:1", mounts=MOUNTS))),)
)
SNAPSHOTS = (
    Snapshot(id="aaaa", at=Instant(1), tree="x", tags=(CONSISTENT_TAG,)),
    Snapshot(id="bbbb", at=Instant(2), tree="y", tags=(CONSISTENT_TAG,)),
    Snapshot(id="cccc", at=Instant(3), tree="z"),
)


class Node:
    """Fake agent that records volume requests and responds as restic would.

    If `failure` is set, every request fails with it. `restoring` is called for each restore request.
    """

    def __init__(self) -> None:
        self.asked: list[object] = []
        self.failure = ""
        self.snapshots = SNAPSHOTS
        self.restore_errors: list[str] = []
        self.restoring: Callable[[], object] = lambda: None
        self.works = VolumeOperations(self._hear)

    def _hear(self, request: VolumeRequest) -> None:
        self.asked.append(request.work)
        report = VolumeReport(number=request.number, is_over=True)
        if self.failure:
            report = msgspec.structs.replace(report, code="backup.repository.failed", error=self.failure)
            self.works.on_message(report)
            return
        match request.work:
            case BackUp(leaves=leaves):
                if leaves:
                    self.works.on_message(VolumeReport(number=request.number, stops=True))
                    report = msgspec.structs.replace(report, is_over=False)
                made = BackupResult(snapshot="dddd", size_bytes=9, added_bytes=1, held_ns=Duration(5))
                report = msgspec.structs.replace(report, made=made)
            case ListSnapshots():
                report = msgspec.structs.replace(report, snapshots=self.snapshots)
            case Restore() if self.restore_errors:
                report = msgspec.structs.replace(report, code=self.restore_errors.pop(), error="failed")
            case Restore():
                self.restoring()
                self.works.on_message(VolumeReport(number=request.number, step="waits", stops=True))
                made = BackupResult(snapshot=request.work.snapshot, size_bytes=45, added_bytes=0, held_ns=Duration(0))
                report = msgspec.structs.replace(report, kept=True, made=made)
        self.works.on_message(report)


def beside(story: Callable[..., object]) -> None:
    async def main(manager: LiveManager) -> None:
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        description = manager.registration().description
        able = msgspec.structs.replace(description, features=(*description.features, BACKUP_FEATURE))
        await manager.submit(msgspec.structs.replace(manager.registration(), description=able))
        node = manager.logs.volumes = Node()
        await manager.apply(SHOP)
        await manager.settle()
        await manager.calls.call(ADD_BACKUP_TARGET, AddTargetRequest(name="nas", repository=NAS), ANN)
        await story(manager, node)

    play(main)
