"""`status` mentions a known database without a backup, which isn't a problem."""

import pytest
from msgspec.structs import replace

from stackd.base.time import Instant
from stackd.engine.state.status import VolumeBackup
from stackd.manager.views.status import status_view
from stackd.manager.views.volumes.missing_backups import missing_backups
from stackd.spec.stack import BackupSettings, ContainerSpec, Mount, MountType, WhenLost
from tests.support.builders.engine import NO_WAIT, TaskSpec, ToyCluster, settings


def running(target="/var/lib/postgresql/data", source="data", replicas=1, **options):
    cluster = ToyCluster(2)
    mounts = (Mount(type=MountType.VOLUME, source=source, target=target),)
    cluster.run(TaskSpec(container=ContainerSpec(image="v1", mounts=mounts), restart=NO_WAIT), settings(replicas, **options))
    cluster.settle()
    return cluster


@pytest.mark.parametrize(("source", "replicas"), [("data", 1), ("data-{{.Task.Slot}}", 2)])
def test_a_database_is_mentioned_once_until_it_has_a_backup(source, replicas):
    cluster = running(source=source, replicas=replicas)
    status = status_view(cluster.view, leader="host1", version="1", looks={})
    (missing,) = status.missing_backups
    assert "`stackd backup target add`" in missing.hint
    assert (status.health, status.problems) == ("healthy", ())

    copy = next(iter(cluster.view.volumes.values()))
    cluster.put(replace(copy, backup=VolumeBackup(target="nas", at=Instant(1), snapshot="a")))
    assert list(missing_backups(cluster.view)) == []


@pytest.mark.parametrize(
    "options", [{"target": "/uploads"}, {"when_lost": WhenLost.EMPTY}, {"backup": BackupSettings(schedule="@daily")}]
)
def test_other_files_data_that_may_be_lost_and_a_scheduled_backup_are_not_mentioned(options):
    cluster = running(**options)
    assert cluster.view.volumes
    assert list(missing_backups(cluster.view)) == []
