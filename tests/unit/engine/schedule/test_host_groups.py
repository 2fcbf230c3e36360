"""Tests the placement of services that are tied to one host, and what is reported when they part."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.engine.state.indexes.failures import FAILURE_THRESHOLD
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability
from stackd.manager.deploy.plan_failures import node_loss
from stackd.manager.views.volumes.host_groups import placement_warnings, split_group_problems
from stackd.spec.stack import (
    Dependency,
    Lifecycle,
    Mount,
    MountType,
    NetworkAttachment,
    NetworkSpec,
    Resources,
    UpdateOrder,
)
from tests.support.builders.engine import QUICK, ToyCluster, a_spec, on, settings
from tests.unit.engine.volumes.task_data_support import DataCluster

NETWORKS = {"networks": (NetworkSpec(name="back", driver="bridge"), NetworkSpec(name="front"))}
ONE, TOGETHER = settings(), settings(stays_together=True)


def mounting(source, kind=MountType.BIND, read_only=False, **fields):
    spec, mount = a_spec(**fields), Mount(type=kind, source=source, target="/data", read_only=read_only)
    return replace(spec, container=replace(spec.container, mounts=(mount,)))


def bridged(*others, **fields):
    return a_spec(networks=tuple(NetworkAttachment(network=name) for name in ("back", *others)), **fields)


def cpus(number):
    return Resources(nano_cpus=number * 10**9)


@pytest.fixture
def cluster():
    return ToyCluster(3)


def deploy(cluster, *specs, wanted=ONE):
    cluster.deploy(*((f"s{number}", spec, wanted) for number, spec in enumerate(specs)), objects=NETWORKS)
    return nodes(cluster)


def nodes(cluster):
    cluster.settle()
    return [task.node_id for name in sorted(one.name for one in cluster.services()) for task in cluster.running(name)]


TIED = {
    "bridge": (bridged(), bridged(), ONE),
    "folder": (mounting("/srv/a"), mounting("/srv/a"), ONE),
    "reads-inside": (mounting("/srv/a"), mounting("/srv/a/b", read_only=True), ONE),
    "reads-around": (mounting("/srv/a/b"), mounting("/srv/a", read_only=True), ONE),
    "volume": (mounting("data", MountType.VOLUME), mounting("data", MountType.VOLUME), ONE),
    "stack": (a_spec(), a_spec(), TOGETHER),
}


@pytest.mark.parametrize(("first", "second", "wanted"), TIED.values(), ids=TIED)
def test_group_goes_to_the_node_that_suits_a_member_which_starts_later(cluster, first, second, wanted):
    later = replace(wanted, depends_on=(Dependency(service="db"),))
    cluster.deploy(("db", first, wanted), ("web", replace(second, placement=on("node.id == node3")), later), objects=NETWORKS)
    assert nodes(cluster) == ["node3", "node3"]
    assert not list(split_group_problems(cluster.view))


@pytest.mark.parametrize("spec", [a_spec(), bridged("front"), mounting("/srv/a", read_only=True), mounting("/etc/localtime")])
def test_services_without_a_tie_are_spread(cluster, spec):
    assert len(set(deploy(cluster, spec, spec, spec))) == 3


def test_replicas_that_share_a_folder_are_spread_under_swarms_rules(cluster):
    assert len(set(deploy(cluster, mounting("/mnt/nfs"), mounting("/mnt/nfs"), wanted=settings(3)))) == 3


def test_replicas_that_already_run_in_pairs_stay_spread_through_an_update(cluster):
    spread = deploy(cluster, bridged("front"), bridged("front"), wanted=settings(3))
    assert deploy(cluster, bridged(), bridged(), wanted=settings(3)) == spread


def test_group_skips_a_node_that_has_room_for_only_some_members(cluster):
    cluster.shrink(1, cpus=5)
    assert deploy(cluster, *[bridged(reservations=cpus(2))] * 3) == ["node2"] * 3


def test_stack_that_fits_no_node_keeps_its_bridge_together(cluster):
    alone, first, second = deploy(cluster, a_spec(reservations=cpus(5)), *[bridged(reservations=cpus(3))] * 2, wanted=TOGETHER)
    assert alone != first == second


def test_bridge_ties_services_of_different_stacks(cluster):
    deploy(cluster, bridged())
    cluster.deploy(("web", bridged(), ONE), stack="blog")
    assert nodes(cluster) == ["node1", "node1"]


def test_stack_goes_to_the_node_with_its_project_folder(cluster):
    cluster.deploy(("a", a_spec(), TOGETHER), ("b", mounting("/srv/a"), replace(TOGETHER, project_node="node2")))
    assert nodes(cluster) == ["node2", "node2"]


@pytest.mark.parametrize("leave", [ToyCluster.drain, ToyCluster.crash])
def test_group_leaves_a_node_together(cluster, leave):
    assert deploy(cluster, *[bridged()] * 3) == ["node1"] * 3
    leave(cluster, 1)
    cluster.settle()
    assert {task.node_id for one in cluster.services() for task in cluster.live(one.name)} == {"node2"}


def test_split_group_is_a_problem_until_a_replacement_joins_the_others(cluster):
    fixed = bridged(placement=on("node.id == node1"))
    deploy(cluster, fixed, bridged())
    cluster.drain(1)
    cluster.rounds(20)
    cluster.drain(1, Availability.ACTIVE)
    assert nodes(cluster) == ["node1", "node2"]
    (problem,) = split_group_problems(cluster.view)
    assert (problem.level, "shop_s0 on host1; shop_s1 on host2" in problem.what) == ("act", True)
    assert deploy(cluster, fixed, bridged(image="v2")) == ["node1", "node1"]


def test_slot_in_composes_life_cycle_keeps_its_node_through_crashes_and_a_change_of_leader(cluster):
    (home,) = deploy(cluster, a_spec(lifecycle=Lifecycle.COMPOSE))
    cluster.deploy(("load", a_spec(placement=on(f"node.id == {home}")), settings(3)), stack="other")
    for _ in range(7):
        cluster.report(cluster.running("shop_s0")[0], TaskState.FAILED, exit_code=1)
        cluster.until(lambda: cluster.running("shop_s0"))
    cluster.new_leader()
    cluster.recover(2)
    cluster.deploy(("s0", a_spec("v2", lifecycle=Lifecycle.COMPOSE), ONE))
    cluster.recover(1)
    assert (set(nodes(cluster)), cluster.images("shop_s0")) == ({home}, ["v2"])


def test_start_first_update_without_room_stops_first_instead_of_leaving_the_group(cluster):
    wanted = settings(update=replace(QUICK, order=UpdateOrder.START_FIRST))
    for image in ("v1", "v2"):
        assert deploy(cluster, bridged(), bridged(image=image, reservations=cpus(6)), wanted=wanted) == ["node1", "node1"]
    assert cluster.images("shop_s1") == ["v2"]


@pytest.mark.parametrize(
    ("spec", "data"),
    [(mounting("/srv/db"), "the host folder /srv/db"), (mounting("", MountType.VOLUME), "the anonymous volume at /data")],
)
def test_drains_and_plans_name_the_data_that_a_move_leaves_behind(spec, data):
    cluster = DataCluster(3)
    deploy(cluster, spec)
    before, line = cluster.store.fork(), f"shop_s0 moves to another node, and leaves on host1: {data}"
    assert node_loss(before, "node1", drain=True).left_behind == (line,)
    assert not list(placement_warnings(before.view, cluster.view, {"shop"}))
    deploy(cluster, replace(spec, placement=on("node.id == node2")))
    assert [one.message for one in placement_warnings(before.view, cluster.view, {"shop"})] == [line]


def test_member_that_keeps_crashing_stays_with_its_group(cluster):
    home, _ = deploy(cluster, bridged(), bridged())
    for _ in range(FAILURE_THRESHOLD + 1):
        (task,) = cluster.running("shop_s1")
        cluster.report(task, TaskState.FAILED, exit_code=1, at=cluster.now)
        cluster.until(lambda: cluster.running("shop_s1"))
        assert [task.node_id for task in cluster.running("shop_s1")] == [home]
