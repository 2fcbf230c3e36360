"""Tests that the first task of an external volume runs where the volume is, and doesn't create it empty."""

import pytest

from stackd.base.time import SECOND
from stackd.engine.admit.inputs import ReleaseVolume
from stackd.engine.schedule.stuck_tasks import find_stuck_task
from stackd.engine.state.values import SYSTEM, StackKeys
from stackd.spec.stack import Placement, ServiceMode
from tests.support.builders.engine import ToyCluster, settings
from tests.unit.engine.volumes.task_data_support import on_host
from tests.unit.engine.volumes.volumes_support import a_database, a_volume, pending_reason, running_on

EXTERNAL = (StackKeys(stack="shop", external_volumes=("orders",)),)
ORDERS = a_volume("orders")


def a_cluster(*having):
    cluster = ToyCluster(nodes=3)
    for number in (1, 2, 3):
        cluster.describe_node(number, unmarked_volumes=("orders",) if number in having else ("other",))
    return cluster


def deploy(cluster, spec=None, wanted=None, seconds=10):
    cluster.deploy(("web", spec or a_database("v1", ORDERS), wanted or settings(1)), ignored_keys=EXTERNAL)
    cluster.rounds(seconds, SECOND)
    return sorted(task.node_id for task in cluster.running())


def test_task_runs_on_the_node_that_has_the_volume():
    assert deploy(a_cluster(3)) == ["node3"]


def test_constraints_choose_among_the_nodes_that_have_it():
    assert deploy(a_cluster(1, 3), a_database("v1", ORDERS, placement=on_host(3))) == ["node3"]


def test_task_waits_if_it_may_not_run_where_the_volume_is():
    cluster = a_cluster(3)
    assert deploy(cluster, a_database("v1", ORDERS, placement=on_host(1))) == []
    assert pending_reason(cluster)[1] == (
        "the external volume orders is only on host3: shop_web doesn't fit: scheduling constraints not satisfied on host3"
        ": node.hostname == host1"
    )


def test_volume_that_was_created_just_before_the_deployment_fails_nothing():
    cluster = a_cluster()
    assert deploy(cluster, seconds=20) == []
    assert find_stuck_task(cluster.view, cluster.service()) is None
    cluster.describe_node(2, unmarked_volumes=("orders",))
    cluster.rounds(10, SECOND)
    assert running_on(cluster) == "node2"


def test_volume_that_no_node_has_fails_the_deployment_until_a_user_asks_for_an_empty_one():
    cluster = a_cluster()
    assert deploy(cluster, seconds=35) == []
    assert "no node has the external volume orders" in find_stuck_task(cluster.view, cluster.service()).reason
    cluster.submit(ReleaseVolume(name="orders", to="node2", principal=SYSTEM))
    cluster.rounds(10, SECOND)
    assert running_on(cluster) == "node2"


def test_update_to_a_misspelt_volume_leaves_the_old_task_running():
    cluster = a_cluster()
    deploy(cluster, a_database("v1"))
    tasks = cluster.running()
    deploy(cluster, seconds=60)
    assert cluster.running() == tasks


def test_anonymous_volume_of_an_imported_project_needs_no_listing():
    cluster, name = a_cluster(), "5f" * 32
    keys = StackKeys(stack="shop", external_volumes=(name,))
    cluster.run(a_database("v1", a_volume(name)), settings(1), ignored_keys=(keys,))
    cluster.settle()
    assert running_on(cluster)


def test_global_service_runs_on_every_node():
    assert len(deploy(a_cluster(), wanted=settings(0, mode=ServiceMode.GLOBAL))) == 3


def test_added_replicas_that_must_spread_get_their_own_volumes():
    spec = a_database("v1", ORDERS, placement=Placement(max_per_node=1))
    assert deploy(a_cluster(3), spec, settings(3)) == ["node1", "node2", "node3"]


def test_node_that_cannot_list_its_volumes_may_have_it():
    cluster = a_cluster()
    cluster.describe_node(2, unmarked_volumes=None)
    assert deploy(cluster) == ["node2"]


@pytest.mark.parametrize("has_tasks", [False, True])
def test_volume_that_another_stack_defines_needs_no_listing(has_tasks):
    cluster = a_cluster()
    cluster.deploy(("db", a_database("v1", ORDERS), settings(int(has_tasks))), stack="platform")
    assert len(deploy(cluster)) == 1
