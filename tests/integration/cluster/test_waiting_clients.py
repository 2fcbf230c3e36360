"""Clients of a route, a published port and a virtual IP wait on every node while a service's only task is replaced."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.integration.cluster.ingress_support import IMAGE, SERVER, deploy, fetch, run_cli, until_served
from tests.support.clients import host_name_clients
from tests.support.hosts.cluster import Cluster, cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.images.rootfs import python_archive

pytestmark = [pytest.mark.needs("root", "net", "haproxy", "docker"), pytest.mark.long]

SLOW_SERVER = "import time; time.sleep(1)" + SERVER.replace(
    "do_POST = do_GET", "do_POST = do_GET; do_DELETE = lambda _: os._exit(1)"
)
"""Starts slowly, and crashes at a DELETE request."""

NEIGHBOUR = """
import socket, time, urllib.request
while socket.socket().connect_ex(("web", 8000)): time.sleep(0.1)
while True:
    try: print(urllib.request.urlopen("http://web:8000", timeout=40).read().split()[1].decode(), flush=True)
    except OSError as error: print("failed", error, flush=True)
    time.sleep(0.1)
"""


def stack(release: str, node: str) -> str:
    return f"""
name: shop
x-stackd: {{executor: auto}}
services:
  web:
    image: {IMAGE}
    command: [python3, -c, {json.dumps(SLOW_SERVER.replace("*seen", "*map(str, seen)"))}]
    environment: {{NODE: {node}, RELEASE: {release}}}
    ports: ["8080:8000"]
    x-stackd: {{route: [{{host: plain.test, port: 8000, tls: off}}]}}
    deploy: {{placement: {{constraints: [node.hostname == {node}]}}, update_config: {{monitor: 1s}}}}
  neighbour:
    image: {IMAGE}
    command: [python3, -c, {json.dumps(NEIGHBOUR)}]
    stop_grace_period: 0s
    deploy: {{mode: global, update_config: {{monitor: 100ms}}}}
"""


@contextmanager
def no_failed_request(cluster: Cluster, places: Sequence[str]) -> Iterator[None]:
    command = [*cluster[1].host_of.enter, sys.executable, host_name_clients.__file__]
    loads = {
        place: subprocess.Popen([*command, place, "plain.test", "0", "1", "new"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        for place in places
    }
    try:
        yield
    finally:
        results = {place: json.loads(load.communicate(b"\n", timeout=60)[0]) for place, load in loads.items()}
    assert {place: one for place, one in results.items() if one["faults"] or not one["answered"]} == {}


def test_no_client_fails_while_the_only_task_is_replaced_on_either_executor(tmp_path: Path) -> None:
    with (
        network_of_hosts(3) as network,
        private_dockerd(namespace=network.hosts[2].namespace, hostname="node3", firewall=True) as engine,
        cluster_of(3, home=tmp_path, engines=[None, None, engine], network=network) as cluster,
    ):
        engine.import_image(IMAGE, python_archive())
        cluster.form(1)
        leader, addresses = cluster[0], [node.host_of.address for node in cluster.nodes]
        run_cli(leader, "node", "update", "--entry", "on", "node1")
        deploy(leader, stack("one", "node2"))
        until_served(cluster, 0)

        with no_failed_request(cluster, [f"{addresses[0]}:80", *(f"{address}:8080" for address in addresses)]):
            for release, node in (("two", "node2"), ("three", "node3"), ("four", "node3")):
                deploy(leader, stack(release, node))
        cluster.eventually(lambda: "four" in run_cli(leader, "logs", "shop/neighbour"), "the virtual IP leads to the last task")
        assert [line for line in run_cli(leader, "logs", "shop/neighbour").splitlines() if "failed" in line] == []

        fetch(cluster, 0, "http://plain.test/", "-X", "DELETE")
        assert "four" in fetch(cluster, 0, "http://plain.test/", "-d", "x", "--max-time", "40")

        run_cli(leader, "stop", "shop")
        assert fetch(cluster, 0, "http://plain.test/", "-w", "%{http_code}").endswith("503")
        assert fetch(cluster, 0, "http://plain.test/", "--connect-to", f"::{addresses[0]}:8080", "-w", "%{exitcode}") == "7"
