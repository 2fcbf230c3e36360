"""The networks of a cluster in which a node of version 1.2 runs beside a current one, and through its upgrade."""

from __future__ import annotations

import json
import time

import pytest

from stackd.net.overlay.wireguard import WireGuard
from stackd.net.probes.sizes import FAILED_ATTEMPTS
from stackd.net.probes.tracker import ROUND_SECONDS, SILENT_ROUNDS
from tests.integration.cluster.typed_addresses_support import EVERYTHING, add_address, deploy, downloads, wait_for_all_paths
from tests.released.life import run
from tests.released.releases import Release
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of
from tests.support.hosts.node import STACKD

pytestmark = [pytest.mark.needs("root", "net", "git", "wireguard"), pytest.mark.long, pytest.mark.timeout(600)]

VERSION_1_2 = "af0cc85"

VERDICT_SECONDS = (SILENT_ROUNDS + FAILED_ATTEMPTS) * ROUND_SECONDS
"""Time after which the probes would have called a path blocked or narrow."""

NEW_SETTINGS = (("--encrypt-traffic",), ("--path-mtu", "1400"))


def listening_sockets(node: ClusterNode) -> set[tuple[str, str]]:
    """Return the protocol and address of each socket that listens on a node's host."""
    rows = map(str.split, node.host_of.run("ss", "--listening", "--tcp", "--udp", "--numeric", "--no-header").splitlines())
    return {(row[0], row[4]) for row in rows}


def tunnel_ends(node: ClusterNode) -> set[str]:
    """Return the addresses to which the kernel and WireGuard send the traffic for the other node."""
    neighbours = json.loads(node.host_of.run("ip", "-json", "neighbour", "show", "dev", "eth0"))
    contacted = {entry["dst"] for entry in neighbours if ":" not in entry["dst"]}
    endpoints = node.host_of.run("wg", "show", WireGuard(node.data / node.executor).device, "endpoints")
    return contacted | {line.split()[-1] for line in endpoints.splitlines()}


def observe(cluster: Cluster) -> dict[str, object]:
    """Return what an upgrade must not change."""
    return {
        "tasks": {task.id: task.pid for task in cluster[0].running_tasks()},
        "sockets": [listening_sockets(node) for node in cluster.nodes],
        "tunnel ends": [tunnel_ends(node) for node in cluster.nodes],
    }


def upgrade(cluster: Cluster, node: ClusterNode) -> None:
    assert node.stop() == 0
    node.program = STACKD
    node.start_soon()
    node.wait_started()
    cluster.until_ready(managers=1)


def check_paths_stay_open(cluster: Cluster) -> None:
    """Require that all paths work, and that no node reports a network problem, until the probes have had their time."""
    until = time.monotonic() + VERDICT_SECONDS
    while time.monotonic() < until:
        assert downloads(cluster) == EVERYTHING
        assert [problem for problem in cluster[0].status().problems if problem.kind in ("network", "node")] == []
        time.sleep(ROUND_SECONDS)
    for node in cluster.nodes:
        report = node.cli("status").out + node.cli("doctor").out
        assert "receives nothing" not in report
        assert "large packets" not in report


@pytest.mark.parametrize("first", ["manager", "worker"])
def test_networks_work_between_versions_and_the_upgrade_changes_no_task_address_or_port(first: str) -> None:
    old = Release(VERSION_1_2).program
    with cluster_of(2, started=False) as cluster:
        manager, worker = cluster.nodes
        for number, node in enumerate(cluster.nodes, 1):
            node.program = old
            add_address(node, f"192.168.7.{number}/24")
            add_address(node, f"fd00:7::{number}/64")
        cluster.start()
        run(manager, "cluster", "init", "--advertise-addr", manager.host_of.address)
        token = run(manager, "cluster", "join-token", "--quiet", "worker").strip()
        run(worker, "cluster", "join", "--token", token, "--advertise-addr", "192.168.7.2", manager.address)
        cluster.until_ready(managers=1)
        deploy(cluster)
        wait_for_all_paths(cluster)
        before = observe(cluster)

        early, late = (manager, worker) if first == "manager" else (worker, manager)
        upgrade(cluster, early)
        check_paths_stay_open(cluster)
        assert observe(cluster) == before
        manager.program = STACKD  # the command is the new one, whichever daemon answers
        for setting in NEW_SETTINGS:
            refused = manager.cli("cluster", "update", *setting)
            assert refused.code != 0, refused
            assert late.name in refused.err

        upgrade(cluster, late)
        check_paths_stay_open(cluster)
        assert observe(cluster) == before
        assert [manager.nodes()[node.name].traffic_address for node in cluster.nodes] == [
            node.host_of.address for node in cluster.nodes
        ]
        run(manager, "cluster", "update", "--path-mtu", "1400")
        run(manager, "cluster", "update", "--encrypt-traffic")
        wait_for_all_paths(cluster)
        assert observe(cluster)["tasks"] == before["tasks"]
