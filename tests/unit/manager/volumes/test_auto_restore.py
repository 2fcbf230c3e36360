"""Tests of which volumes are restored automatically after their node is lost, and on which node."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from stackd.api.agent.volumes import BACKUP_FEATURE
from stackd.backup.snapshots import Snapshot
from stackd.base.errors import StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import MINUTE, SECOND, Instant
from stackd.engine.admit.inputs import RaiseLevel, ReleaseVolume, ReportNode
from stackd.engine.state.status import VolumeBackup
from stackd.engine.state.values import NodeState
from stackd.manager.volumes.auto_restore import AutoRestorer, choose_restore_node, find_lost_volumes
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


def test_all_volumes_of_a_service_are_restored_together_after_the_node_is_lost() -> None:
    cluster = a_cluster()
    now = cluster.view.now
    assert list(find_lost_volumes(cluster.view, now)) == []
    (found,) = find_lost_volumes(cluster.view, Instant(now + 10 * MINUTE))
    assert sorted(copy.name for copy in found.copies) == ["data", "wal"]
    gone = {copy.node_id for copy in found.copies}
    assert choose_restore_node(cluster.view, found.services) in {"node1", "node2"} - gone, (
        "host4 doesn't suit, host3 has no restic"
    )


def test_lost_volume_is_not_restored_without_a_backup_or_opt_in() -> None:
    for cluster in (a_cluster(WhenLost.WAIT), a_cluster(backed_up=False)):
        assert list(find_lost_volumes(cluster.view, Instant(cluster.view.now + 60 * MINUTE))) == []


class FlakyBackups:
    """Fake backups in which the volumes in `errors` fail to restore. A restored volume is used from then on."""

    def __init__(self, cluster, **errors):
        self.cluster, self.errors, self.restored = cluster, errors, {}

    def target(self, _name, known):
        return SimpleNamespace(name=known.target)

    async def snapshots(self, _target, _label, _node_id):
        return [Snapshot(id="other", at=2, tags=("cluster:other",)), Snapshot(id="a", at=1)]

    async def restore(self, name, choice, _target, node_id, principal):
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


@pytest.mark.parametrize("is_available", [True, False])
def test_interrupted_automatic_restore_continues_only_on_the_node_that_has_the_restored_volumes(is_available) -> None:
    cluster = a_cluster()
    cluster.join(5)
    cluster.describe_node(5, features=(BACKUP_FEATURE,))
    backups = FlakyBackups(cluster, wal=StackdError("backup.repository.failed", "the repository is unreachable"))
    backups.run_as_new_leader()
    (node,) = backups.restored.values()
    cluster.join(0)  # the first choice from now on
    cluster.describe_node(0, features=(BACKUP_FEATURE,))
    backups.errors.clear()
    if not is_available:
        cluster.drain(int(node.removeprefix("node")))
    backups.run_as_new_leader()
    assert backups.restored == ({"data": node, "wal": node} if is_available else {"data": node})
    if is_available:
        cluster.until(lambda: node in [task.node_id for task in cluster.running()])


def test_volume_is_lost_only_ten_minutes_after_its_host_has_ceased_to_answer() -> None:
    cluster = a_cluster()
    (down,) = cluster.view.nodes_in(NodeState.DOWN)
    cluster.submit(ReportNode(id=down.id, state=NodeState.DOWN, host_answers=True))
    cluster.round(60 * MINUTE)
    assert not any(find_lost_volumes(cluster.view, cluster.now))
    cluster.submit(ReportNode(id=down.id, state=NodeState.DOWN))
    assert not any(find_lost_volumes(cluster.view, cluster.now + 9 * MINUTE))
    assert any(find_lost_volumes(cluster.view, cluster.now + 10 * MINUTE))
