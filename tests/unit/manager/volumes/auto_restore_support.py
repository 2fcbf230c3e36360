"""Helpers that `test_auto_restore.py` shares with other tests."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

from msgspec.structs import replace

from stackd.api.agent.volumes import BACKUP_FEATURE
from stackd.backup.snapshots import Snapshot
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import MINUTE, SECOND, Instant
from stackd.engine.admit.inputs import RaiseLevel, ReleaseVolume
from stackd.engine.state.status import VolumeBackup
from stackd.manager.volumes.auto_restore import AutoRestorer
from stackd.spec.stack import ContainerSpec, Mount, MountType, Placement, WhenLost
from tests.support.builders.engine import NO_WAIT, TaskSpec, ToyCluster, settings
from tests.support.simulator.loop import run


def a_cluster(when_lost: WhenLost = WhenLost.RESTORE, *, backed_up: bool = True) -> ToyCluster:
    """Return a cluster with a two-volume service whose node has just gone down."""
    cluster = ToyCluster(nodes=4)
    cluster.submit(RaiseLevel(level=FEATURE_LEVEL))
    mounts = tuple(Mount(type=MountType.VOLUME, source=name, target=f"/{name}") for name in ("data", "wal"))
    placement = Placement(constraints=("node.hostname != host4",))
    spec = TaskSpec(container=ContainerSpec(image="v1", mounts=mounts), restart=NO_WAIT, placement=placement)
    cluster.run(spec, settings(1, when_lost=when_lost))
    cluster.settle()
    if backed_up:
        for copy in list(cluster.view.volumes.values()):
            cluster.put(replace(copy, backup=VolumeBackup(target="nas", at=Instant(1), snapshot="a")))
    for number in (1, 2, 4):
        cluster.describe_node(number, features=(BACKUP_FEATURE,))
    (task,) = cluster.running()
    cluster.crash(int(task.node_id.removeprefix("node")))
    cluster.rounds(30, SECOND)
    return cluster


class FlakyBackups:
    """Fake backups in which the volumes in `errors` fail to restore. A restored volume is used from then on."""

    def __init__(self, cluster, **errors):
        self.cluster, self.errors, self.restored = cluster, errors, {}

    def target(self, _name, known):
        return SimpleNamespace(name=known.target)

    async def snapshots(self, _target, _label, _node_id):
        return [Snapshot(id="other", at=2, tags=("cluster:other",)), Snapshot(id="a", at=1)]

    async def restore(self, name, choice, _target, node_id, principal, *, replaces_lost_data):
        assert replaces_lost_data
        assert choice.snapshot.id == "a"
        if name in self.errors:
            raise self.errors[name]
        self.cluster.submit(ReleaseVolume(name=name, to=node_id, principal=principal))
        self.restored[name] = node_id
        yield ""

    def run_as_new_leader(self):
        async def lead():
            self.cluster.deadline_time = lambda: self.cluster.view.now + 10 * MINUTE
            running = asyncio.create_task(AutoRestorer(self.cluster, self).controller.run())
            await asyncio.sleep(30)
            running.cancel()

        run(lead())
