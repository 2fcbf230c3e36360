"""A service stays reachable while a cluster of a recorded release is upgraded node by node.

The web server runs on the worker and HAProxy runs on the manager, so requests to the manager cross the overlay network.
"""

from __future__ import annotations

import json
import subprocess
from functools import partial

import pytest

from stackd.ingress.haproxy_runtime import HaproxyRuntime
from tests.released.life import run
from tests.released.releases import Release
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of
from tests.support.hosts.node import STACKD
from tests.support.hosts.shared_state import proxy_directories

pytestmark = pytest.mark.needs("root", "net", "git", "haproxy")

SINGLE_HOST_RELEASE = "9bf87d6"
"""The release without overlay networks, routing mesh and HAProxy. Its services are reachable only on their own node."""

SERVER = """
import socket
server = socket.create_server(("", 8000))
while True:
    with server.accept()[0] as client:
        if client.recv(4096):
            client.sendall(b"HTTP/1.0 200 OK\\r\\nContent-Length: 5\\r\\n\\r\\nhello")
"""

CURL = ("curl", "--silent", "--show-error", "--noproxy", "*", "--max-time", "10")


def stack_file(*, cross_node: bool) -> str:
    """Return a stack with a web server on node2 and an idle client on every node."""
    common = {"image": "python:3-alpine", "networks": ["front"]}
    web = {
        **common,
        "command": ["python3", "-c", SERVER],
        "ports": ["8080:8000"],
        "deploy": {"placement": {"constraints": ["node.hostname == node2"]}, "update_config": {"monitor": "100ms"}},
    }
    if cross_node:
        web["x-stackd"] = {"route": [{"host": "shop.test", "port": 8000, "tls": "off"}]}
    client = {**common, "command": ["sleep", "100000"], "deploy": {"mode": "global", "update_config": {"monitor": "100ms"}}}
    return json.dumps({"name": "shop", "services": {"web": web, "client": client}, "networks": {"front": {}}})


def send_requests(cluster: Cluster, *, cross_node: bool) -> set[str]:
    """Request the page by service name, published port and host name. Return the distinct responses, including errors."""
    manager, worker = cluster.nodes
    clients = {task.node: str(task.pid) for task in manager.running_tasks("shop_client")}
    requests = []
    for node, peer in ((worker, manager), (manager, worker)) if cross_node else ((worker, manager),):
        in_client = ("nsenter", "--target", clients[node.name], "--net", "--mount")
        requests.append(partial(node.host_of.run, *in_client, *CURL, "http://web:8000/"))
        requests.append(partial(peer.host_of.run, *CURL, f"http://{node.host_of.address}:8080/"))
    if cross_node:
        requests.append(partial(worker.host_of.run, *CURL, "-H", "Host: shop.test", f"http://{manager.host_of.address}/"))
    responses = set()
    for request in requests:
        try:
            responses.add(request())
        except subprocess.CalledProcessError as error:
            responses.add(f"{error} {error.stderr}")
    return responses


def haproxy_pids(node: ClusterNode) -> list[str]:
    """Return the PID of the node's HAProxy in a list, which is empty if the node runs none."""
    return [HaproxyRuntime(directory).info()["Pid"] for directory in proxy_directories(node.data / "process")]


def test_upgrade_keeps_tasks_running_and_the_service_reachable(release: Release) -> None:
    cross_node = release.commit != SINGLE_HOST_RELEASE
    with cluster_of(2, started=False) as cluster:
        manager = cluster[0]
        for node in cluster.nodes:
            node.program = release.program
        cluster.start()
        cluster.form(managers=1)
        if cross_node:
            run(manager, "node", "update", "--entry", "on", manager.name)
        path = manager.home / "shop.yaml"
        path.write_text(stack_file(cross_node=cross_node))
        run(manager, "apply", "-f", path)
        cluster.eventually(lambda: send_requests(cluster, cross_node=cross_node) == {"hello"}, "all requests succeed")
        tasks, proxies = {task.id: task.pid for task in manager.running_tasks()}, haproxy_pids(manager)
        assert (len(tasks), len(proxies)) == (3, int(cross_node))

        for node in cluster.nodes:
            assert node.stop() == 0
            node.program = STACKD
            node.start_soon()
            node.wait_started()
            cluster.until_ready(managers=1)
            for _ in range(5):  # several rounds, because the new daemon reconciles its networks in the background
                assert send_requests(cluster, cross_node=cross_node) == {"hello"}, f"after the upgrade of {node.name}"
            assert {task.id: task.pid for task in manager.running_tasks()} == tasks
            assert len(haproxy_pids(manager)) == len(proxies), "a new configuration takes over the sockets without a gap"
