"""Nodes of an encrypted overlay network rotate their WireGuard keys on request, and stay connected."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of
from tests.support.hosts.cross_node_load import inside

pytestmark = pytest.mark.needs("root", "net", "wireguard")

STACK = """
name: my
x-stackd: {executor: process}
services:
  web:
    image: python:3-alpine
    command: [python3, -m, http.server, "80"]
    deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}
networks:
  default: {driver_opts: {encrypted: ""}}
"""

ASK = """
import socket, urllib.request
for address in sorted({found[4][0] for found in socket.getaddrinfo("tasks.web", 80, socket.AF_INET)}):
    print(urllib.request.urlopen(f"http://{address}/", timeout=10).status)
"""


def fetch_statuses(node: ClusterNode) -> list[str]:
    """Request every `web` task from this node's task, and return the HTTP statuses."""
    return inside(node, "my_web", "python3", "-c", ASK).split()


def keys(cluster: Cluster) -> list[str]:
    return [(node.data / "process" / "wireguard").read_text() for node in cluster.nodes]


def test_network_renew_keys_rotates_all_keys_and_keeps_connectivity() -> None:
    with cluster_of(2) as cluster:
        cluster.form(managers=1)
        first, file = cluster[0], Path(cluster[0].home / "stack.yaml")
        file.write_text(STACK)
        done = first.cli("apply", "-f", file)
        assert done.code == 0, done.err
        for node in cluster.nodes:
            cluster.eventually(lambda node=node: fetch_statuses(node) == ["200", "200"], f"{node.name} reaches both")
        before = keys(cluster)
        done = first.cli("network", "renew-keys", "--timeout", "60s", seconds=90)
        assert (done.code, done.out) == (0, "2 nodes have new keys\n"), f"{done.err}\n{cluster.report()}"
        assert not {*before} & {*keys(cluster)}
        for node in cluster.nodes:
            assert fetch_statuses(node) == ["200", "200"]
