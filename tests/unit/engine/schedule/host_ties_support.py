"""A service in Compose's dialect whose replicas are spread unevenly."""

from msgspec.structs import replace

from stackd.base.time import SECOND
from stackd.engine.admit.inputs import UpdateCluster
from stackd.engine.state.values import SYSTEM, Availability
from stackd.spec.stack import Lifecycle
from tests.support.builders.engine import a_spec, settings
from tests.unit.engine.volumes.task_data_support import DataCluster

SPREAD = ["node1", "node2", "node3"]
CROWDED = ["node1"] * 3


def web(image="v1", ports=(), **container):
    spec = a_spec(image, lifecycle=Lifecycle.COMPOSE, ports=ports)
    return replace(spec, container=replace(spec.container, **container))


def crowded(spec, wanted=None, cluster=None):
    cluster = cluster or DataCluster(3)
    for number in (2, 3):
        cluster.drain(number)
    cluster.run(spec, wanted or settings(3))
    for number in (2, 3):
        cluster.drain(number, Availability.ACTIVE)
    cluster.rounds(20, SECOND)
    assert cluster.running("shop_web"), cluster.describe()
    return cluster


def nodes(cluster):
    cluster.rounds(60, SECOND)
    return sorted(task.node_id for task in cluster.running("shop_web"))


def rebalance(cluster):
    cluster.submit(UpdateCluster(rebalance_tasks=1, principal=SYSTEM))
