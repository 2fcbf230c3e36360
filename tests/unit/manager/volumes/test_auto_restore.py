"""Tests of which volumes are restored automatically after their node is lost, and on which node."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.api.agent.volumes import BACKUP_FEATURE
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import MINUTE, SECOND, Instant
from stackd.engine.admit.inputs import RaiseLevel
from stackd.engine.state.status import VolumeBackup
from stackd.manager.volumes.auto_restore import choose_restore_node, find_lost_volumes
from stackd.spec.stack import ContainerSpec, Mount, MountType, Placement, WhenLost
from tests.support.builders.engine import NO_WAIT, TaskSpec, ToyCluster, settings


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
