"""Tests that a database on a file server isn't replaced while its old task may still be writing."""

import pytest
from msgspec.structs import replace

from stackd.base.time import HOUR, SECOND
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability, StackKeys
from stackd.spec.stack.loose_pins import DEFAULT_FENCE
from stackd.spec.stack.service import HostFolders
from tests.support.builders.engine import settings
from tests.unit.engine.volumes.task_data_support import FOLDER, DataCluster, of_postgres
from tests.unit.engine.volumes.volumes_support import a_database, a_volume, number_of, pending_reason, running_on

WITHOUT_FENCE = (StackKeys(stack="shop", loose_pins=(("shop_web", DEFAULT_FENCE),)),)
WITH_FENCE = (StackKeys(stack="shop"),)
NFS = of_postgres(a_volume("shop_db", driver_options=(("device", ":/db"), ("type", "nfs"))))
MOUNTED = of_postgres(replace(FOLDER, source="/nfs/db"))


def deploy(cluster, mount=NFS, image="v1", keys=WITHOUT_FENCE, wanted=None, **fields):
    cluster.run(a_database(image, mount, **fields), wanted, ignored_keys=keys)
    cluster.rounds(30, SECOND)
    return cluster


def started_on(cluster):
    return [task.node_id for task in cluster.live() if cluster.state(task) is TaskState.RUNNING]


@pytest.mark.parametrize("mount", [NFS, MOUNTED], ids=["volume", "host folder"])
@pytest.mark.parametrize("release", [DataCluster.drain, DataCluster.remove_node])
def test_replacement_waits_until_a_user_gives_the_node_up(mount, release):
    cluster = deploy(DataCluster(3), mount)
    home = cluster.lose_home()
    cluster.rounds(30, HOUR)
    assert cluster.nodes_in_use() == []
    assert f"`stackd node update --availability drain host{number_of(home)}`" in pending_reason(cluster)[1]
    release(cluster, number_of(home))
    cluster.rounds(10, SECOND)
    assert started_on(cluster) not in ([], [home])


def test_service_runs_again_when_its_node_returns():
    cluster = deploy(DataCluster(3))
    cluster.join(number_of(cluster.lose_home()))
    cluster.rounds(20, SECOND)
    assert len(started_on(cluster)) == 1


def test_release_during_the_outage_waits_too():
    cluster = deploy(DataCluster(3))
    cluster.lose_home()
    assert started_on(deploy(cluster, image="v2")) == []


def test_prepared_task_waits_if_the_node_goes_down_during_an_update():
    cluster = deploy(DataCluster(3))
    home = running_on(cluster)
    cluster.drain(number_of(home))
    cluster.drain(number_of(home), Availability.ACTIVE)
    cluster.crash(number_of(home))
    cluster.rounds(30, SECOND)
    (waiting,) = cluster.live()
    assert (cluster.state(waiting), waiting.node_id != home) == (TaskState.READY, True)
    assert "may still be writing to shop_db" in cluster.health().message
    cluster.drain(number_of(home))
    cluster.rounds(10, SECOND)
    assert started_on(cluster) == [waiting.node_id]


HARMLESS = {
    "fence: false": {"keys": WITH_FENCE},
    "fence: true": {"keys": WITH_FENCE, "fence": True},
    "uploads": {"mount": replace(NFS, target="/uploads")},
    "reader": {"mount": replace(NFS, read_only=True)},
    "declared as shared": {"wanted": settings(1, shares_data=True)},
    "plugin": {"mount": replace(NFS, driver="ebs", driver_options=())},
    "synced folder": {"mount": of_postgres(FOLDER), "wanted": settings(1, host_folders=HostFolders.SYNCED)},
}


@pytest.mark.parametrize("fields", HARMLESS.values(), ids=HARMLESS)
def test_other_services_fail_over(fields):
    cluster = deploy(DataCluster(3), **fields)
    home = cluster.lose_home()
    cluster.rounds(30, SECOND)
    assert started_on(cluster) not in ([], [home])


def test_wait_begins_with_the_next_change_and_ignores_a_task_that_was_already_replaced():
    cluster = deploy(DataCluster(3), keys=WITH_FENCE)
    deploy(cluster).lose_home()
    assert len(started_on(cluster)) == 1
    deploy(cluster, image="v2")
    deploy(cluster, image="v3")
    assert [task.spec for task in cluster.running() if task in cluster.live()] == [cluster.service().spec]
    cluster.crash(number_of(started_on(cluster)[0]))
    cluster.rounds(30, SECOND)
    assert started_on(cluster) == []


def test_writing_fence_during_the_outage_releases_the_replacement():
    cluster = deploy(DataCluster(3))
    cluster.lose_home()
    assert len(started_on(deploy(cluster, keys=WITH_FENCE))) == 1
