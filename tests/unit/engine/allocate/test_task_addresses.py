"""Tests of IP address allocation and release for tasks and services (semantics 15)."""

from __future__ import annotations

import ipaddress

import pytest

from stackd.base.ids import NetworkId
from stackd.engine.admit.inputs import RemoveService, RemoveStack
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import NodeState
from stackd.spec.stack import EndpointMode, NetworkAttachment, NetworkSpec, Pool, ServiceMode
from tests.support.builders.engine import TEST_USER, ToyCluster, a_spec, settings
from tests.support.builders.network import (
    FRONT,
    a_network,
    a_spec_on,
    address_of,
    addresses_in_use,
    endpoint_of,
    run_on,
    status_of,
)

TINY = a_network(subnet="10.9.0.0/29")
"""A network with five usable addresses."""


def test_task_is_created_allocated_and_scheduled_in_one_log_entry() -> None:
    cluster = ToyCluster()
    run_on(cluster, FRONT, replicas=3)
    assert cluster.entries == 5  # full pass, feature level, node, staged content, and one entry for the rest
    for task in cluster.tasks():
        assert task.attachments
        assert task.node_id


def test_allocated_addresses_exclude_gateway_and_broadcast() -> None:
    cluster = ToyCluster()
    run_on(cluster, TINY, replicas=4)
    taken = {address_of(task) for task in cluster.tasks()} | {address_of(endpoint_of(cluster))}
    assert taken == {f"10.9.0.{number}" for number in range(2, 7)}


def test_task_address_includes_the_subnet_prefix_length() -> None:
    cluster = ToyCluster()
    run_on(cluster, TINY)
    assert all(task.attachments[0].v4.endswith("/29") for task in cluster.tasks())


def test_addresses_stay_unique_through_update_and_scaling() -> None:
    cluster = ToyCluster(nodes=3)
    run_on(cluster, FRONT, replicas=20)
    cluster.settle()
    run_on(cluster, FRONT, replicas=25, image="v2")
    cluster.settle()
    in_use = addresses_in_use(cluster.view)
    assert len(in_use) == len(set(in_use)) == 26


def test_released_address_is_not_reused_before_the_pool_wraps() -> None:
    cluster = ToyCluster()
    run_on(cluster, a_network(subnet="10.9.0.0/28"))
    cluster.settle()
    seen = [address_of(cluster.live()[0])]
    for number in range(10):
        run_on(cluster, a_network(subnet="10.9.0.0/28"), image=f"v{number + 2}")
        cluster.settle()
        seen.append(address_of(cluster.live()[0]))
    assert len(seen) == len(set(seen))


def test_task_keeps_its_address_until_it_has_shut_down() -> None:
    cluster = ToyCluster()
    run_on(cluster, FRONT)
    cluster.settle()
    task = cluster.tasks()[0]
    network = status_of(cluster.view, "shop_front").id
    before = cluster.view.ledger.addresses
    cluster.submit(RemoveService(name="shop_web", principal=TEST_USER))
    assert before.uses(network, task.attachments[0].v4) == 1
    cluster.report(task, TaskState.SHUTDOWN)
    assert before.uses(network, task.attachments[0].v4) == 0


def test_exhausted_address_pool_is_reported_in_task_status() -> None:
    cluster = ToyCluster()
    run_on(cluster, TINY, replicas=6)
    waiting = [task for task in cluster.tasks() if not task.attachments]
    assert len(waiting) == 2
    for task in waiting:
        status = cluster.view.status_of(task.id)
        assert status.state is TaskState.NEW
        assert status.reason == "allocate.address.exhausted"
        assert status.error == 'no free address in network "shop_front" (10.9.0.0/29)'
        assert not task.node_id
    assert cluster.event_kinds().count("task.unaddressable") == 1


def test_freeing_one_address_unblocks_exactly_one_task() -> None:
    cluster = ToyCluster()
    run_on(cluster, TINY, replicas=6)
    cluster.rounds(4)
    assert len(cluster.running()) == 4
    cluster.deploy(
        ("web", a_spec_on("shop_front"), settings(6)), ("gone", a_spec(), settings(1)), objects={"networks": (TINY,)}
    )
    victim = cluster.running()[0]
    cluster.report(victim, TaskState.FAILED, error="gone")
    with_address = [task for task in cluster.live() if task.attachments]
    assert len(with_address) == 4
    assert len(cluster.live()) == 6


def test_addresses_of_a_removed_unscheduled_service_are_reallocated_immediately() -> None:
    cluster = ToyCluster(nodes=0)
    run_on(cluster, TINY, replicas=4)
    cluster.deploy(("web", a_spec_on("shop_front"), settings(2)), stack="late", objects={})
    assert {cluster.view.status_of(task.id).reason for task in cluster.tasks("late_web")} == {"allocate.address.exhausted"}
    cluster.submit(RemoveService(name="shop_web", principal=TEST_USER))  # none of its tasks was ever scheduled
    assert all(task.attachments for task in cluster.tasks("late_web"))


def test_tasks_on_a_down_node_keep_their_addresses() -> None:
    cluster = ToyCluster(nodes=2)
    run_on(cluster, FRONT, replicas=2)
    cluster.settle()
    lost = next(task for task in cluster.running() if task.node_id == "node1")
    cluster.crash(1)
    cluster.settle()
    network = status_of(cluster.view, "shop_front").id
    assert cluster.view.ledger.addresses.uses(network, lost.attachments[0].v4) == 1
    cluster.recover(1)
    cluster.until(lambda: cluster.state(lost) is TaskState.SHUTDOWN)
    assert cluster.view.ledger.addresses.uses(network, lost.attachments[0].v4) == 0


def test_dual_stack_network_allocates_ipv4_and_ipv6_addresses() -> None:
    cluster = ToyCluster()
    run_on(cluster, a_network(ipv6=True), replicas=2)
    held = [task.attachments[0] for task in cluster.tasks()]
    assert all(ipaddress.ip_interface(one.v6).ip in ipaddress.ip_network("fd00::/8") for one in held)
    assert len({one.v6 for one in held}) == 2
    assert all(one.v4 for one in held)


def test_task_on_two_networks_gets_an_address_on_each() -> None:
    cluster = ToyCluster()
    networks = (a_network("shop_front"), a_network("shop_back"))
    cluster.deploy(("web", a_spec_on("shop_front", "shop_back"), settings()), objects={"networks": networks})
    (task,) = cluster.tasks()
    assert [one.network for one in task.attachments] == [status_of(cluster.view, one.name).id for one in networks]


def test_task_gets_no_addresses_if_one_of_its_networks_is_full() -> None:
    cluster = ToyCluster()
    full = a_network("shop_full", subnet="10.9.0.0/30")  # its only address becomes the virtual IP
    spec = a_spec_on("shop_front", "shop_full")
    cluster.deploy(("web", spec, settings()), objects={"networks": (FRONT, full)})
    (task,) = cluster.tasks()
    assert task.attachments == ()
    assert cluster.view.ledger.addresses.count_in_use(status_of(cluster.view, "shop_front").id) == 1  # the virtual IP


def test_second_replica_with_the_same_static_address_stays_unallocated() -> None:
    cluster = ToyCluster()
    attachment = NetworkAttachment(network="shop_front", addresses=("10.9.0.5",))
    spec = a_spec(networks=(attachment,))
    cluster.deploy(("web", spec, settings(2)), objects={"networks": (a_network(subnet="10.9.0.0/24"),)})
    first, second = cluster.tasks()
    assert address_of(first) == "10.9.0.5"
    assert cluster.view.status_of(second.id).reason == "allocate.address.taken"


@pytest.mark.parametrize("address", ["192.0.2.1", "10.9.0.1"])
def test_static_address_outside_the_subnet_or_on_the_gateway_is_not_allocated(address: str) -> None:
    cluster = ToyCluster()
    attachment = NetworkAttachment(network="shop_front", addresses=(address,))
    cluster.deploy(
        ("web", a_spec(networks=(attachment,)), settings()), objects={"networks": (a_network(subnet="10.9.0.0/24"),)}
    )
    assert cluster.view.status_of(cluster.tasks()[0].id).reason == "allocate.address.taken"


def test_tasks_on_node_local_networks_get_no_address() -> None:
    cluster = ToyCluster()
    run_on(cluster, a_network(driver="bridge"), replicas=2)
    cluster.settle()
    assert all(not task.attachments for task in cluster.tasks())


def test_tasks_on_the_host_network_get_no_address() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec_on("host"))
    cluster.settle()
    assert cluster.tasks()[0].attachments == ()


def test_tasks_of_a_global_service_get_addresses() -> None:
    cluster = ToyCluster(nodes=3)
    run_on(cluster, FRONT, mode=ServiceMode.GLOBAL)
    assert len({address_of(task) for task in cluster.tasks()}) == 3


def test_address_usage_warning_fires_at_80_percent_and_rearms_after_usage_drops() -> None:
    cluster = ToyCluster()
    network = a_network(subnet="10.9.0.0/28")  # 13 addresses, one of which is the virtual IP
    warnings = []
    for replicas in (9, 10, 12, 9, 10, 2, 9, 10):
        run_on(cluster, network, replicas=replicas)
        cluster.settle()
        warnings.append(cluster.event_kinds().count("network.crowded"))
    assert warnings == [0, 1, 1, 1, 1, 1, 1, 2]


def test_virtual_ip_is_kept_through_updates() -> None:
    cluster = ToyCluster()
    run_on(cluster, FRONT, replicas=2)
    cluster.settle()
    before = endpoint_of(cluster).virtual
    assert len(before) == 1
    run_on(cluster, FRONT, replicas=3, image="v2")
    cluster.settle()
    assert endpoint_of(cluster).virtual == before


def test_dnsrr_mode_frees_the_virtual_ip_and_vip_mode_allocates_one() -> None:
    cluster = ToyCluster()
    run_on(cluster, FRONT)
    cluster.settle()
    network = status_of(cluster.view, "shop_front").id
    assert cluster.view.ledger.addresses.count_in_use(network) == 2
    run_on(cluster, FRONT, endpoint_mode=EndpointMode.DNSRR)
    cluster.settle()
    assert endpoint_of(cluster).virtual == ()
    assert cluster.view.ledger.addresses.count_in_use(network) == 1
    run_on(cluster, FRONT)
    cluster.settle()
    assert len(endpoint_of(cluster).virtual) == 1


def test_leaving_a_network_frees_its_virtual_ip() -> None:
    cluster = ToyCluster()
    both = (FRONT, a_network("shop_back"))
    cluster.deploy(("web", a_spec_on("shop_front", "shop_back"), settings()), objects={"networks": both})
    cluster.settle()
    kept = endpoint_of(cluster).virtual[0]
    cluster.deploy(("web", a_spec_on("shop_front"), settings()), objects={"networks": both})
    cluster.settle()
    assert endpoint_of(cluster).virtual == (kept,)
    assert cluster.view.ledger.addresses.count_in_use(status_of(cluster.view, "shop_back").id) == 0


def test_removing_a_service_frees_its_virtual_ip() -> None:
    cluster = ToyCluster()
    run_on(cluster, FRONT)
    cluster.settle()
    network = status_of(cluster.view, "shop_front").id
    cluster.submit(RemoveService(name="shop_web", principal=TEST_USER))
    cluster.rounds(5)
    assert cluster.view.ledger.addresses.count_in_use(network) == 0


def test_removed_network_is_released_when_its_last_task_ends() -> None:
    cluster = ToyCluster()
    run_on(cluster, FRONT)
    cluster.settle()
    network = status_of(cluster.view, "shop_front")
    task = cluster.tasks()[0]
    cluster.submit(RemoveStack(name="shop", principal=TEST_USER))
    assert network.id in cluster.view.network_statuses
    cluster.report(task, TaskState.SHUTDOWN)
    assert "shop_front" not in cluster.view.networks
    assert network.id not in cluster.view.network_statuses


def test_network_recreated_while_old_tasks_stop_does_not_reuse_their_addresses() -> None:
    cluster = ToyCluster()
    run_on(cluster, FRONT)
    cluster.settle()
    old = status_of(cluster.view, "shop_front")
    task = cluster.tasks()[0]
    cluster.submit(RemoveStack(name="shop", principal=TEST_USER))
    run_on(cluster, FRONT)
    cluster.settle()
    assert cluster.live()[0].attachments[0].v4 != task.attachments[0].v4
    assert NetworkId(status_of(cluster.view, "shop_front").id) in cluster.view.network_statuses
    assert old.pools == status_of(cluster.view, "shop_front").pools or old.id not in cluster.view.network_statuses


def test_new_leader_restored_from_a_snapshot_allocates_no_duplicate_addresses() -> None:
    cluster = ToyCluster()
    run_on(cluster, FRONT, replicas=3)
    cluster.restore()
    run_on(cluster, FRONT, replicas=9)
    in_use = addresses_in_use(cluster.view)
    assert len(in_use) == len(set(in_use)) == 10


def test_second_address_pool_is_used_when_the_first_is_full() -> None:
    cluster = ToyCluster()
    network = NetworkSpec(name="shop_front", pools=(Pool(subnet="10.9.0.0/30"), Pool(subnet="10.9.1.0/29")))
    run_on(cluster, network, replicas=3)
    assert {address_of(task).rpartition(".")[0] for task in cluster.tasks()} == {"10.9.1"}
    assert address_of(endpoint_of(cluster)) == "10.9.0.2"


def test_node_failure_while_a_task_waits_for_an_address_frees_no_addresses() -> None:
    cluster = ToyCluster(nodes=2)
    run_on(cluster, TINY, replicas=5)
    cluster.rounds(4)
    cluster.crash(2)
    assert cluster.view.node_statuses.get("node2").state is NodeState.DOWN  # type: ignore[union-attr]
    assert len(set(addresses_in_use(cluster.view))) == 5
