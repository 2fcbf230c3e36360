"""Real daemons use the addresses that the user types, and the path MTU that the user sets."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

import pytest

from stackd.engine.state.values import Role
from tests.integration.cluster.typed_addresses_support import (
    DOWNLOAD,
    EVERYTHING,
    SIZE,
    add_address,
    deploy,
    downloads,
    run,
    wait_for_all_paths,
)
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of

pytestmark = [pytest.mark.needs("root", "net"), pytest.mark.long]


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with cluster_of(2, started=False) as cluster:
        yield cluster


def join(cluster: Cluster, node: ClusterNode, *options: str, role: Role = Role.WORKER) -> str:
    return run(node, "cluster", "join", "--token", cluster.token(role), *options, cluster[0].address)


def test_nodes_keep_the_join_address_if_the_manager_advertises_an_unreachable_one() -> None:
    with cluster_of(3) as cluster:
        first, worker, manager = cluster.nodes
        add_address(first, "192.168.1.1/32")
        run(first, "cluster", "init", "--advertise-addr", "192.168.1.1")
        assert f"--advertise-addr {first.host_of.address}" in join(cluster, worker)
        join(cluster, manager, role=Role.MANAGER)
        assert len(manager.nodes()) == 3  # it forwards the call to the leader

        for node in cluster.nodes:
            node.kill()
        cluster.start()
        cluster.until_ready(2)

        run(first, "node", "demote", "node1")
        cluster.until_ready(1)
        run(manager, "node", "promote", "node2")
        cluster.until_ready(2)
        cluster.eventually(lambda: "advertise" not in manager.cli("status").out, "the warning ends with its manager")


def test_worker_that_keeps_its_join_address_warns_of_another_manager_that_it_cannot_reach() -> None:
    with cluster_of(3) as cluster:
        first, second, worker = cluster.nodes
        add_address(first, "192.168.1.1/24")
        add_address(second, "192.168.1.2/24")
        run(first, "cluster", "init", "--advertise-addr", "192.168.1.1")
        assert "cut off" not in join(cluster, worker)
        join(cluster, second, "--advertise-addr", "192.168.1.2", role=Role.MANAGER)

        cause = "no manager answers this node at 192.168.1.2:2377"
        cluster.eventually(lambda: cause in " ".join(first.cli("status").out.split()), "the managers show the warning")
        assert cause in " ".join(worker.cli("doctor").out.split())
        assert "node node2: it will be cut off" not in first.cli("status").out

        run(first, "node", "demote", "node2")
        cluster.eventually(lambda: "cut off" not in first.cli("status").out, "the warning ends with its manager")


@pytest.mark.needs("wireguard")
@pytest.mark.parametrize(
    ("option", "blocked"),
    [
        ("--no-encrypt-traffic", "udp dport 2377"),
        ("--encrypt-traffic", "udp dport 2378 ct direction original"),  # WireGuard answers to a packet's source address
    ],
    ids=["clear", "encrypted"],
)
def test_traffic_uses_an_advertised_name_and_address_until_the_address_is_lost(
    cluster: Cluster, option: str, blocked: str
) -> None:
    manager, worker = cluster.nodes
    hosts = manager.home / "hosts"
    hosts.write_text("127.0.0.1 localhost\n192.168.7.1 manager.test\n")
    for number, node in enumerate(cluster.nodes, 1):
        add_address(node, f"192.168.7.{number}/24")
        node.program = (
            "unshare",
            "--mount",
            "sh",
            "-c",
            'mount --bind "$0" /etc/hosts && exec "$@"',
            str(hosts),
            *node.program,
        )
    cluster.start()
    run(manager, "cluster", "init", "--advertise-addr", "manager.test", option)
    add_address(worker, "192.168.7.20/24")
    assert "warning" not in join(cluster, worker, "--advertise-addr", "192.168.7.20")
    for address in (worker.host_of.address, "192.168.7.2"):
        worker.host_of.run("nft", f"add rule inet cut input ip daddr {address} {blocked} drop")
    deploy(cluster)
    wait_for_all_paths(cluster)
    assert {node.traffic_address for node in manager.nodes().values()} == {"192.168.7.1", "192.168.7.20"}

    cluster.network.unblock(worker.host_of)
    worker.host_of.run("ip", "address", "delete", "192.168.7.20/24", "dev", "eth0")
    cluster.eventually(lambda: "no longer an address" in manager.cli("status").out, "status reports the lost address")
    wait_for_all_paths(cluster)
    assert "192.168.7.20" not in worker.host_of.run("ip", "address")


def test_an_unreachable_advertise_address_falls_back_with_a_warning(cluster: Cluster) -> None:
    manager, worker = cluster.nodes
    cluster.start()
    manager.init()
    add_address(worker, "192.168.7.2/24")
    assert "does not use its advertised address 192.168.7.2" in join(cluster, worker, "--advertise-addr", "192.168.7.2")
    assert manager.nodes()["node2"].traffic_address == worker.host_of.address


def test_the_join_command_of_an_ipv6_manager_works_and_urls_answer(cluster: Cluster) -> None:
    manager, worker = cluster.nodes
    for number, node in enumerate(cluster.nodes, 1):
        add_address(node, f"2001:db8:1::{number}/64")
    cluster.start()
    printed = run(manager, "cluster", "init", "--advertise-addr", "2001:db8:1::1")
    command = next(line for line in printed.splitlines() if "--token" in line)
    run(worker, *shlex.split(command)[1:])
    assert f"http://{manager.host_of.address}:8080" in deploy(cluster)
    assert worker.host_of.run("python3", "-c", DOWNLOAD, manager.host_of.address, "8080") == f"{SIZE}\n"
    cluster.eventually(lambda: downloads(cluster)["plain"] == SIZE, "the overlay network works")
    assert "IPv6 nodes" in manager.cli("doctor").out


@pytest.mark.needs("wireguard")
def test_the_path_mtu_setting_cures_a_silent_narrow_path_for_running_tasks(cluster: Cluster) -> None:
    manager, worker = cluster.nodes
    for host in cluster.network.hosts:
        host.run("ip", "link", "set", "eth0", "gso_max_segs", "1")  # disable segmentation offload, as on a physical link
        host.run("nft", "add rule inet cut input ip protocol icmp drop")
        host.run("nft", "add rule inet cut input iifname eth0 meta l4proto udp meta length > 1300 drop")
    cluster.start()
    cluster.form(managers=1)
    deploy(cluster)
    tasks = {task.id for task in manager.running_tasks()}
    assert downloads(cluster) == dict.fromkeys(EVERYTHING, 0)

    run(manager, "cluster", "update", "--path-mtu", "1300")
    wait_for_all_paths(cluster)
    assert {task.id for task in manager.running_tasks()} == tasks

    manager.kill()
    worker.kill()
    worker.start()
    assert downloads(cluster) == EVERYTHING
