"""Tests which replicas in Compose's dialect spread again after their nodes have returned."""

import pytest
from msgspec.structs import replace

from stackd.engine.schedule.host_ties import may_spread
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.data_identity import DataMount
from stackd.engine.state.values.layers import DataFolder, LayerReport
from stackd.spec.stack import Device, Mount, MountType, Port, PublishMode, UpdateOrder
from tests.support.builders.engine import QUICK, a_spec, on, settings
from tests.unit.engine.schedule.host_ties_support import CROWDED, SPREAD, crowded, nodes, rebalance, web
from tests.unit.engine.volumes.task_data_support import ANONYMOUS, DataCluster


@pytest.mark.parametrize("order", UpdateOrder)
@pytest.mark.parametrize("parallelism", [0, 1, 2])
def test_release_spreads_replicas_and_later_ones_leave_them_there(order, parallelism):
    wanted = settings(3, update=replace(QUICK, order=order, parallelism=parallelism))
    cluster = crowded(web(), wanted)
    assert nodes(cluster) == CROWDED
    cluster.run(web("v2"), wanted)
    assert nodes(cluster) == SPREAD
    places = {task.slot: task.node_id for task in cluster.running("shop_web")}
    cluster.run(web("v3"), wanted)
    assert {task.slot: task.node_id for task in cluster.running("shop_web")} == places


@pytest.mark.parametrize(
    "mount",
    [
        Mount(type=MountType.TMPFS, target="/tmp"),
        Mount(type=MountType.BIND, source="/etc/localtime", target="/etc/localtime", read_only=True),
    ],
)
def test_rebalancing_spreads_replicas_whose_mounts_are_on_every_node(mount):
    cluster = crowded(web(mounts=(mount,)))
    rebalance(cluster)
    assert nodes(cluster) == SPREAD


TIES = {
    "anonymous volume": {"mounts": (ANONYMOUS,)},
    "read-only folder": {"mounts": (Mount(type=MountType.BIND, source="/srv/site", target="/site", read_only=True),)},
    "socket": {"mounts": (Mount(type=MountType.BIND, source="/run/db.sock", target="/db.sock"),)},
    "device": {"devices": (Device(source="/dev/dri", target="/dev/dri"),)},
    "program on the host": {"hosts": ("host-gateway host.docker.internal",)},
    "local image": {"local_ids": (("node1", "sha256:" + "1" * 64),)},
}


@pytest.mark.parametrize("tie", TIES)
def test_replicas_with_a_tie_to_their_host_stay(tie):
    cluster = crowded(web(**TIES[tie]))
    rebalance(cluster)
    assert nodes(cluster) == CROWDED
    cluster.run(web("v2", **TIES[tie]), settings(3))
    assert (nodes(cluster), cluster.images("shop_web")) == (CROWDED, ["v2"] * 3)


def test_replicas_stay_with_a_volume_that_only_their_node_knows():
    class WithImageVolume(DataCluster):
        def _operate(self, task):
            status = super()._operate(task)
            return status and replace(status, data=(DataMount(name=f"shop_web.{task.slot}.0", target="/data"),))

    cluster = crowded(web(), cluster=WithImageVolume(3))
    cluster.run(web("v2"), settings(3))
    assert nodes(cluster) == CROWDED


@pytest.mark.parametrize(("fields", "spreads"), [({}, True), ({"mode": PublishMode.HOST}, False), ({"host_ip": "::1"}, False)])
def test_only_a_port_of_one_host_is_a_tie(fields, spreads):
    cluster = crowded(web())
    assert may_spread(cluster.view, cluster.service(), web(ports=(Port(target=80, **fields),))) is spreads


def test_single_replica_stays_on_a_busy_node():
    cluster = crowded(web(), settings(1))
    cluster.deploy(("load", a_spec(placement=on("node.id == node1")), settings(3)), stack="other")
    cluster.run(web("v2"), settings(1))
    assert nodes(cluster) == ["node1"]


def test_crash_restarts_a_replica_where_it_was():
    cluster = crowded(web())
    cluster.report(cluster.running("shop_web")[0], TaskState.FAILED, exit_code=1)
    assert nodes(cluster) == CROWDED


def test_rebalancing_leaves_containers_with_files_outside_their_volumes():
    cluster = crowded(web())
    owner = cluster.view.stacks["shop"].created_at
    uploads = (DataFolder(path="/app/uploads"),)
    layer = LayerReport(name="layer-1", stack="shop", service="shop_web", owner=owner, ready_at=owner, folders=uploads)
    cluster.describe_node(1, layers=(layer,))
    rebalance(cluster)
    assert nodes(cluster) == CROWDED
