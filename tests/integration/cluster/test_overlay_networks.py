"""Overlay networks and the routing mesh carry traffic between nodes."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of
from tests.support.hosts.cross_node_load import inside

pytestmark = pytest.mark.needs("root", "net")

SERVER = """
import os, socketserver
class Who(socketserver.BaseRequestHandler):
    def handle(self):
        self.request.sendall(f"{os.environ['NODE']} {self.client_address[0].removeprefix('::ffff:')}".encode())
class Server(socketserver.ThreadingTCPServer):
    address_family, request_queue_size = socketserver.socket.AF_INET6, 100
Server(("::", 80), Who).serve_forever()
"""

STACK = f"""
name: my
x-stackd: {{executor: process}}
services:
  web:
    image: python:3-alpine
    command: [python3, -c, {json.dumps(SERVER)}]
    environment: {{NODE: "{{{{.Node.Hostname}}}}"}}
    networks: [front]
    ports: ["8080:80"]
    deploy:
      replicas: 3
      placement: {{max_replicas_per_node: 1}}
  client:
    image: python:3-alpine
    command: [sleep, "1000"]
    networks: [front]
    deploy: {{mode: global}}
networks:
  front: {{name: my-network, external: true}}
"""

OVERLAY_PROBE = """
import json, socket, sys
def ask(family, address):
    with socket.socket(family) as client:
        client.settimeout(3)
        try:
            client.connect((address, 80))
            return client.recv(99).decode().split()[0]
        except OSError as error:
            return type(error).__name__
def names(name, family):
    return sorted({found[4][0] for found in socket.getaddrinfo(name, 80, family, socket.SOCK_STREAM)})
v4, v6 = (names("web", family) for family in (socket.AF_INET, socket.AF_INET6))
print(json.dumps({
    "virtual": v4 + v6,
    "tasks": names("tasks.web", socket.AF_INET),
    "v4": sorted({ask(socket.AF_INET, v4[0]) for _ in range(30)}),
    "v6": sorted({ask(socket.AF_INET6, v6[0]) for _ in range(30)}),
}))
"""

PORT_PROBE = """
import socket, sys
for _ in range(30):
    with socket.create_connection((sys.argv[1], 8080), timeout=3) as client:
        print(client.recv(99).decode())
"""


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with cluster_of(3) as cluster:
        cluster.form(managers=1)
        yield cluster


def as_seen_by(node: ClusterNode) -> dict[str, list[str]]:
    found: dict[str, list[str]] = json.loads(inside(node, "my_client", "python3", "-c", OVERLAY_PROBE))
    return found


def probe_published_port(client: ClusterNode, address: str) -> set[str]:
    """Connect to the published port repeatedly, and return each responding node with the client address that it saw."""
    return set(client.host_of.run("python3", "-c", PORT_PROBE, address).splitlines())


def test_service_is_reachable_from_every_node_by_overlay_and_routing_mesh(cluster: Cluster) -> None:
    first, all_nodes = cluster[0], ["node1", "node2", "node3"]
    file = Path(first.home / "stack.yaml")
    file.write_text(STACK)
    assert first.cli("network", "create", "--ipv6", "my-network").code == 0
    done = first.cli("apply", "-f", file)
    assert done.code == 0, done.err
    assert "can't reach each other" not in done.out + done.err

    def reached_from(node: ClusterNode) -> dict[str, list[str]] | None:
        """Return the view of the node's client task once it reaches all tasks over IPv4 and IPv6, else None."""
        view = as_seen_by(node)
        return view if view["v4"] == view["v6"] == all_nodes else None

    views = [
        cluster.eventually(lambda node=node: reached_from(node), f"{node.name} reaches all tasks") for node in cluster.nodes
    ]
    assert views[0] == views[1] == views[2]
    assert (len(views[0]["virtual"]), len(views[0]["tasks"])) == (2, 3)

    # Every node reports that the network is up to date.
    inspect = ("network", "inspect", "--verbose", "my-network")
    cluster.eventually(lambda: first.cli(*inspect).out.count("in sync") == 3, "all nodes report the network as up to date")

    # The published port on any node reaches the tasks on all nodes. Remote tasks also see the client's address.
    client = cluster[2].host_of.address
    expected_responses = {f"node1 {client}", f"node2 {client}", f"node3 {cluster[0].host_of.address}"}
    cluster.eventually(
        lambda: probe_published_port(cluster[2], cluster[0].host_of.address) == expected_responses, "all tasks answer"
    )
    file.write_text(STACK.replace("replicas: 3", "replicas: 1"))
    assert first.cli("apply", "-f", file).code == 0
    (task,) = first.running_tasks("my_web")
    for node in cluster.nodes:
        cluster.eventually(
            lambda node=node: {text.split()[0] for text in probe_published_port(node, "127.0.0.1")} == {task.node},
            "the remaining task responds",
        )
