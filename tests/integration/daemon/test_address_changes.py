"""Tests of managers whose hosts restart with new IP addresses."""

from __future__ import annotations

import json
from functools import partial
from ipaddress import IPv4Interface

import pytest

from stackd.api.cluster import CLUSTER_INFO
from stackd.api.node import LOCAL_NODE
from stackd.api.rpc.method import Empty
from stackd.daemon.roles.listen_addresses import is_local_address, own_address
from stackd.engine.state.values import Role
from stackd.net.constants import MESH_DEVICE
from stackd.net.kernel import namespaces
from stackd.net.kernel.netlink import Netlink
from tests.integration.daemon.address_changes_support import move
from tests.support.builders.idle_stack import deploy, running
from tests.support.hosts.cluster import PORT, Cluster, ClusterNode, cluster_of

pytestmark = pytest.mark.needs("root", "net")


def knows(manager: ClusterNode, node: ClusterNode, place: str) -> bool:
    return manager.nodes()[node.name].manager_address == place


def test_manager_publishes_the_new_advertise_address_that_it_starts_with(cluster: Cluster) -> None:
    first, second = cluster.nodes
    cluster.form(2)
    deploy(first)
    before = running(first)
    for node, other, address in ((second, first, "10.213.0.102"), (first, second, "10.213.0.101")):
        node.kill()
        move(node, address)
        assert node.launch().wait(60) == 3
        assert "error[daemon.address.gone]" in node.report()
        node.options = ("--advertise-addr", address)
        node.start()
        place = f"{address}:{PORT}"
        cluster.eventually(partial(knows, other, node, place), "the other knows the address")
        cluster.until_ready(2)
        with other.client() as client:
            assert place in client.call(CLUSTER_INFO, Empty()).managers
    assert running(first) == before
    node.options = ()
    first.kill()
    first.start()  # the address was saved
    cluster.until_ready(2)


def test_worker_finds_a_manager_whose_address_changed_through_the_manager_addr_option(cluster: Cluster) -> None:
    manager, worker = cluster.nodes
    cluster.form(1)
    deploy(manager)
    before = running(manager)
    for node in cluster.nodes:
        node.kill()
    move(manager, "10.213.0.101")
    manager.options = ("--advertise-addr", "10.213.0.101")
    worker.options = ("--manager-addr", "10.213.0.101")
    cluster.start()
    cluster.until_ready(1)
    assert running(manager) == before
    cluster.eventually(partial(remembers, worker, {f"10.213.0.101:{PORT}"}), "the worker knows the address")
    worker.options = ()
    worker.kill()
    worker.start()
    cluster.until_ready(1)
    with worker.client() as client:
        assert client.call(LOCAL_NODE, Empty()).managers == (f"10.213.0.101:{PORT}",)


def test_managers_whose_addresses_all_changed_find_each_other_through_the_manager_addr_option() -> None:
    with cluster_of(4) as cluster:
        cluster.form(3)
        deploy(cluster[0])
        before = running(cluster[0])
        places = {node.name: f"10.213.0.{101 + number}" for number, node in enumerate(cluster.nodes)}
        for node in cluster.nodes:
            node.kill()
        for node in cluster.nodes:
            move(node, places[node.name])
            others = [places[other.name] for other in cluster.nodes[:3] if other is not node]
            told = [word for place in others for word in ("--manager-addr", place)]
            node.options = ("--advertise-addr", places[node.name], *told)
        cluster.start()
        cluster.until_ready(3)
        known = {f"{places[node.name]}:{PORT}" for node in cluster.nodes[:3]}
        for node in cluster.nodes:
            cluster.eventually(partial(remembers, node, known), "everybody knows all of the new addresses")
        assert running(cluster[1]) == before


def remembers(node: ClusterNode, managers: set[str]) -> bool:
    with node.client() as client:
        return set(client.call(LOCAL_NODE, Empty()).managers) == managers


@pytest.mark.long
def test_a_lost_address_is_reported_but_one_behind_nat_is_not(cluster: Cluster) -> None:
    moved, behind_nat = cluster.nodes
    assert behind_nat.cli("cluster", "init", "--advertise-addr", "10.213.0.200").code == 0
    assert moved.cli("cluster", "init", "--advertise-addr", moved.address).code == 0
    moved.kill()
    move(moved, "10.213.0.101")
    moved.start()
    cluster.eventually(lambda: "--advertise-addr 10.213.0.101" in moved.cli("status").out, "status names the new address")
    assert "advertise" not in behind_nat.cli("status").out


def test_a_context_file_learns_of_a_new_manager_and_a_token_warns(cluster: Cluster) -> None:
    first, second = cluster.nodes
    first.init()
    issue, file = ("cluster", "ca", "user", "ci", "--role", "deployer", "--stacks", "shop"), first.home / "ci.json"
    first.cli(*issue, "--out", file)
    token = first.cli(*issue, "--token").out.strip()
    second.join(cluster.token(Role.MANAGER), first.join_address)
    cluster.until_ready(2)
    assert f"lacks the managers at {second.address}" in first.cli("service", "ls", "--context", token).err
    assert "warning" not in first.cli("service", "ls", "--context", file).err
    assert json.loads(file.read_text())["managers"] == [first.address, second.address]


def test_an_address_that_only_the_routing_mesh_still_has_is_gone() -> None:
    def change_address() -> None:
        with Netlink() as netlink:
            uplink = netlink.add_bridge("eth0", bytes.fromhex("020000000001"))
            mesh = netlink.add_bridge(MESH_DEVICE, bytes.fromhex("020000000002"))
            for index in (uplink, mesh):
                netlink.add_address(index, IPv4Interface("10.213.0.1"))
                netlink.set_up(index)
            assert is_local_address("10.213.0.1")
            netlink.add_address(uplink, IPv4Interface("10.213.0.7"))
            netlink.delete_address(uplink, IPv4Interface("10.213.0.1"))
        assert not is_local_address("10.213.0.1")
        assert own_address() == "10.213.0.7"

    with namespaces.anonymous() as descriptor:
        namespaces.inside(f"/proc/self/fd/{descriptor}", change_address)
