"""Tests of first-fit allocation and release of subnets and VXLAN IDs (semantics 15.2)."""

from __future__ import annotations

import pytest

from stackd.engine.admit.inputs import Applied, CreateNetwork, Rejected, RemoveObject, Reply, UpdateCluster
from stackd.spec.stack import ExternalKind, NetworkSpec, Pool
from tests.support.builders.engine import TEST_USER, ToyCluster
from tests.support.builders.network import a_network, address_of, endpoint_of, run_on, status_of


def create(cluster: ToyCluster, spec: NetworkSpec) -> Reply:
    return cluster.submit(CreateNetwork(spec=spec, principal=TEST_USER))


def remove(cluster: ToyCluster, name: str) -> Reply:
    return cluster.submit(RemoveObject(kind=ExternalKind.NETWORK, name=name, principal=TEST_USER))


def subnet_of(cluster: ToyCluster, name: str) -> str:
    return status_of(cluster.view, name).pools[0].subnet


def use_pools(cluster: ToyCluster, *pools: str, bits: int | None = None) -> Reply:
    """Set the cluster's address pools and subnet prefix length."""
    return cluster.submit(UpdateCluster(principal=TEST_USER, address_pools=pools or None, subnet_bits=bits))


def test_networks_get_the_first_free_slash_20_subnets() -> None:
    cluster = ToyCluster()
    for name in ("one", "two"):
        create(cluster, a_network(name))
    assert [subnet_of(cluster, name) for name in ("one", "two")] == ["10.0.0.0/20", "10.0.16.0/20"]


def test_gateway_defaults_to_the_first_address_of_the_subnet() -> None:
    cluster = ToyCluster()
    create(cluster, a_network("one"))
    create(cluster, NetworkSpec(name="two", pools=(Pool(subnet="10.9.0.0/24", gateway="10.9.0.254"),)))
    assert status_of(cluster.view, "one").pools[0].gateway == "10.0.0.1"
    assert status_of(cluster.view, "two").pools[0].gateway == "10.9.0.254"


def test_subnet_allocation_skips_explicitly_requested_subnets() -> None:
    cluster = ToyCluster()
    create(cluster, a_network("asked", subnet="10.0.1.0/24"))
    create(cluster, a_network("any"))
    assert subnet_of(cluster, "any") == "10.0.16.0/20"


def test_subnet_allocation_skips_node_addresses() -> None:
    cluster = ToyCluster()
    cluster.join(2, address="10.0.0.17")
    create(cluster, a_network("any"))
    assert subnet_of(cluster, "any") == "10.0.16.0/20"


def test_overlapping_subnet_is_pending_until_the_other_network_is_removed() -> None:
    cluster = ToyCluster()
    create(cluster, a_network("one", subnet="10.9.0.0/16"))
    create(cluster, a_network("two", subnet="10.9.8.0/24"))
    status = status_of(cluster.view, "two")
    assert (status.pools, status.reason) == ((), "allocate.subnet.taken")
    assert status.error == 'subnet 10.9.8.0/24 overlaps with network "one"'
    remove(cluster, "one")
    assert subnet_of(cluster, "two") == "10.9.8.0/24"


def test_network_waits_for_a_subnet_when_the_pools_are_exhausted() -> None:
    cluster = ToyCluster()
    use_pools(cluster, "10.0.0.0/24", bits=25)
    for name in ("one", "two", "three"):
        create(cluster, a_network(name))
    assert status_of(cluster.view, "three").reason == "allocate.subnet.exhausted"
    remove(cluster, "one")
    assert subnet_of(cluster, "three") == "10.0.0.0/25"


def test_service_without_tasks_gets_its_virtual_ip_when_its_network_gets_a_subnet() -> None:
    cluster = ToyCluster()
    create(cluster, a_network("one", subnet="10.9.0.0/16"))
    run_on(cluster, a_network(subnet="10.9.8.0/24"), replicas=0)
    cluster.settle()
    assert endpoint_of(cluster).reason == "allocate.subnet.taken"
    remove(cluster, "one")
    assert address_of(endpoint_of(cluster)) == "10.9.8.2"


def test_changed_address_pools_apply_only_to_new_networks() -> None:
    cluster = ToyCluster()
    create(cluster, a_network("before"))
    assert isinstance(use_pools(cluster, "172.20.0.0/16", "192.168.0.0/16", bits=16), Applied)
    for name in ("one", "two"):
        create(cluster, a_network(name))
    names = ("before", "one", "two")
    assert [subnet_of(cluster, name) for name in names] == ["10.0.0.0/20", "172.20.0.0/16", "192.168.0.0/16"]


def test_adding_an_address_pool_unblocks_a_pending_network() -> None:
    cluster = ToyCluster()
    use_pools(cluster, "10.0.0.0/20")
    for name in ("one", "two"):
        create(cluster, a_network(name))
    assert status_of(cluster.view, "two").reason == "allocate.subnet.exhausted"
    use_pools(cluster, "10.0.0.0/20", "10.1.0.0/16")
    assert subnet_of(cluster, "two") == "10.1.0.0/20"


def test_setting_the_same_address_pools_is_a_no_op() -> None:
    cluster = ToyCluster()
    use_pools(cluster, "10.64.0.0/12", bits=22)
    assert use_pools(cluster, "10.64.0.0/12") == Applied(changed=False)
    assert use_pools(cluster, bits=22) == Applied(changed=False)


@pytest.mark.parametrize(
    ("pools", "bits", "code"),
    [
        (("somewhere",), None, "cluster.pool"),
        (("10.0.0.1/8",), None, "cluster.pool"),  # an address, not a range
        (("fd00::/8",), None, "cluster.pool"),  # IPv6 subnets come from the cluster's own prefix
        (("10.0.0.0/24",), 20, "cluster.pool"),
        (("0.0.0.0/0",), None, "cluster.pool"),
        (("224.0.0.0/8",), None, "cluster.pool"),
        (("10.0.0.0/8", "10.64.0.0/12"), None, "cluster.pool"),
        (("10.0.0.0/8",), 7, "cluster.setting"),
        (("10.0.0.0/8",), 30, "cluster.setting"),
        (tuple(f"10.{number}.0.0/16" for number in range(65)), None, "cluster.setting"),
    ],
)
def test_invalid_cluster_address_pools_are_rejected(pools: tuple[str, ...], bits: int | None, code: str) -> None:
    reply = use_pools(ToyCluster(), *pools, bits=bits)
    assert isinstance(reply, Rejected)
    assert reply.code == code


def test_new_subnet_size_must_fit_the_existing_address_pools() -> None:
    cluster = ToyCluster()
    use_pools(cluster, "10.0.0.0/16")
    assert isinstance(use_pools(cluster, bits=12), Rejected)
    assert isinstance(use_pools(cluster, bits=16), Applied)


def test_each_overlay_network_gets_its_own_vxlan_id() -> None:
    cluster = ToyCluster()
    for name in ("one", "two"):
        create(cluster, a_network(name))
    create(cluster, a_network("local", driver="bridge"))
    assert [status_of(cluster.view, name).vni for name in ("one", "two", "local")] == [4096, 4097, 0]


def test_requested_vxlan_id_is_allocated_only_once() -> None:
    cluster = ToyCluster()
    option = (("com.docker.network.driver.overlay.vxlanid_list", "5000"),)
    create(cluster, a_network("one", driver_options=option))
    create(cluster, a_network("two", driver_options=option))
    assert status_of(cluster.view, "one").vni == 5000
    assert status_of(cluster.view, "two").reason == "allocate.subnet.taken"


def test_ipv6_network_gets_a_unique_local_subnet_and_an_ipv4_subnet() -> None:
    cluster = ToyCluster()
    create(cluster, a_network("one", ipv6=True))
    create(cluster, a_network("two", ipv6=True))
    first, second = (status_of(cluster.view, name).pools for name in ("one", "two"))
    assert first[0].subnet == "10.0.0.0/20"
    assert first[1].subnet.startswith("fd")
    assert first[1].subnet.endswith("::/64")
    assert first[1].subnet != second[1].subnet


def test_node_local_network_gets_no_subnet() -> None:
    cluster = ToyCluster()
    create(cluster, a_network("local", driver="bridge"))
    assert status_of(cluster.view, "local").pools == ()
    assert status_of(cluster.view, "local").reason == ""


@pytest.mark.parametrize(
    "pool",
    [
        Pool(subnet="10.9.0.0/33"),
        Pool(subnet="somewhere"),
        Pool(subnet="10.9.0.0/24", gateway="10.8.0.1"),
        Pool(subnet="10.9.0.0/24", ip_range="10.8.0.0/25"),
        Pool(subnet="10.9.0.0/31"),
        Pool(gateway="10.9.0.1"),
    ],
)
def test_network_with_an_invalid_ipam_pool_is_rejected(pool: Pool) -> None:
    reply = create(ToyCluster(), NetworkSpec(name="one", pools=(pool,)))
    assert isinstance(reply, Rejected)
    assert reply.code == "network.pool"


def test_network_with_an_ip_range_keeps_the_default_gateway() -> None:
    cluster = ToyCluster()
    reply = create(cluster, NetworkSpec(name="one", pools=(Pool(subnet="10.9.0.0/24", ip_range="10.9.0.128/25"),)))
    assert isinstance(reply, Applied)
    assert status_of(cluster.view, "one").pools[0].gateway == "10.9.0.1"
