"""Helpers that `test_histories.py` shares with other tests."""

from stackd.backup.snapshots import CONSISTENT_TAG, Snapshot
from stackd.engine.admit.inputs import (
    ReportBackup,
)
from stackd.engine.state.status import VolumeBackup
from stackd.engine.state.values import SYSTEM
from stackd.manager.volumes.histories import snapshot_tags

NAME = "shop_data"


def a_snapshot(at, tags, label=NAME):
    return Snapshot(id=f"s{at}", at=at, tree=str(at), tags=(CONSISTENT_TAG, *tags), label=label)


def the_copy(cluster):
    (copy,) = cluster.view.volumes.values()
    return copy


def back_up(cluster, at):
    snapshot = a_snapshot(at, snapshot_tags(cluster.view, the_copy(cluster)))
    backup = VolumeBackup(target="nas", snapshot=snapshot.id)
    cluster.submit(ReportBackup(name=NAME, node=the_copy(cluster).node_id, backup=backup, principal=SYSTEM))
    return snapshot
