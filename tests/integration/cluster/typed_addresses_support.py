"""Helpers that `test_typed_addresses.py` shares with other tests."""

from __future__ import annotations

import json

from tests.support.hosts.cluster import Cluster, ClusterNode
from tests.support.hosts.cross_node_load import inside
from tests.support.hosts.node import WAIT_SECONDS, poll_until

SIZE = 300_000

SERVER = f"""
import socket
server = socket.create_server(("", 80))
while True:
    client, _ = server.accept()
    client.settimeout(3)
    try:
        client.sendall(bytes({SIZE}))
    except OSError:
        pass
    client.close()
"""

DOWNLOAD = """
import socket, sys
try:
    with socket.create_connection((sys.argv[1], int(sys.argv[2])), timeout=2) as client:
        print(sum(len(part) for part in iter(lambda: client.recv(99999), b"")))
except OSError:
    print(0)
"""

STACK = f"""
name: my
x-stackd: {{executor: process}}
services:
  plain: &server
    image: python:3-alpine
    command: [python3, -c, {json.dumps(SERVER)}]
    ports: ["8080:80"]
    deploy: {{placement: {{constraints: [node.hostname == node1]}}}}
  sealed:
    <<: *server
    ports: []
    networks: [sealed]
  client:
    image: python:3-alpine
    command: [sleep, "1000"]
    networks: [default, sealed]
    deploy: {{placement: {{constraints: [node.hostname == node2]}}}}
networks:
  sealed: {{driver_opts: {{encrypted: ""}}}}
"""

EVERYTHING = {"plain": SIZE, "sealed": SIZE, "mesh": SIZE}


def run(node: ClusterNode, *arguments: str) -> str:
    done = node.cli(*arguments)
    assert done.code == 0, done.err
    return done.out + done.err


def add_address(node: ClusterNode, address: str) -> None:
    node.host_of.run("ip", "address", "add", address, "dev", "eth0", *(["nodad"] if ":" in address else []))


def deploy(cluster: Cluster) -> str:
    return run(cluster[0], "apply", "-f", str(cluster[0].write("stack.yaml", STACK)))


def downloads(cluster: Cluster) -> dict[str, int]:
    """Return how many bytes node2 gets from the tasks on node1, over each kind of path."""
    found = {name: int(inside(cluster[1], "my_client", "python3", "-c", DOWNLOAD, name, "80")) for name in ("plain", "sealed")}
    return found | {"mesh": int(cluster[1].host_of.run("python3", "-c", DOWNLOAD, "127.0.0.1", "8080"))}


def wait_for_all_paths(cluster: Cluster) -> None:
    poll_until(lambda: downloads(cluster) == EVERYTHING, "all paths work", WAIT_SECONDS, lambda: str(downloads(cluster)))
