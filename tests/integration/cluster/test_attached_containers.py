"""Standalone `docker run` containers can attach to cluster networks and reach tasks on other nodes."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of
from tests.support.hosts.cross_node_load import inside
from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.images.rootfs import busybox_archive

pytestmark = pytest.mark.needs("root", "net", "docker")

IMAGE = "busybox:1"
SERVE = "mkdir -p /www; echo {name} > /www/index.html; exec httpd -f -p 80 -h /www"

STACK = """
name: my
x-stackd: {executor: process}
services:
  web:
    image: python:3-alpine
    command: [python3, -m, http.server, "80"]
    networks: [common]
    deploy: {replicas: 2, placement: {constraints: ["node.hostname != node1"], max_replicas_per_node: 1}}
networks:
  common: {external: true}
"""

FETCH = "import sys, urllib.request as r; print(r.urlopen(sys.argv[1], timeout=3).read().decode().strip()[:40])"


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Start three nodes. node1 is a worker with a Docker Engine in its network namespace."""
    with network_of_hosts(3) as network, private_dockerd(namespace=network.hosts[0].namespace, hostname="node1") as engine:
        engine.import_image(IMAGE, busybox_archive())
        with cluster_of(3, engines=[engine], network=network) as cluster:
            cluster.nodes[:] = [*cluster.nodes[1:], cluster.nodes[0]]  # the first node initializes the cluster
            cluster.form(managers=1)
            yield cluster


def run(engine: PrivateDockerd, name: str, command: str, *options: str) -> str:
    return engine.docker("run", "--detach", "--name", name, *options, IMAGE, "sh", "-c", command).strip()


def test_standalone_container_attaches_to_and_detaches_from_an_overlay_network(cluster: Cluster) -> None:
    manager, node = cluster[0], cluster[2]
    engine = node.engine
    assert engine is not None
    file = Path(manager.home / "stack.yaml")
    file.write_text(STACK)
    assert manager.cli("network", "create", "--attachable", "common").code == 0
    assert manager.cli("network", "create", "closed").code == 0
    done = manager.cli("apply", "-f", file)
    assert done.code == 0, done.err

    run(engine, "shop", SERVE.format(name="hello"))
    run(engine, "over", "true")
    done = node.cli("network", "attach", "-o", "json", "common", "shop")
    assert done.code == 0, f"{done.err}\n{node.report()}"
    address = json.loads(done.out)["addresses"][0].partition("/")[0]

    # The container reaches tasks on other nodes by name, and they can reach it.
    def fetch_from_container(url: str) -> str:
        try:
            return engine.docker("exec", "shop", "timeout", "5", "wget", "-O-", url)
        except RuntimeError as error:
            return f"no answer: {error}"

    cluster.eventually(lambda: "Directory listing" in fetch_from_container("http://web/"), "the container reaches the service")
    assert "Directory listing" in fetch_from_container("http://tasks.my_web/")

    def fetch_from_task(node: ClusterNode, url: str) -> str:
        """Fetch `url` from a task on the node, or return "" on failure. DNS and routes may reach the task later than the
        container.
        """
        try:
            return inside(node, "my_web", "python3", "-c", FETCH, url).strip()
        except subprocess.SubprocessError:
            return ""

    for one in cluster.nodes[:2]:
        cluster.eventually(lambda one=one: fetch_from_task(one, "http://shop/") == "hello", f"a task on {one.name} reaches it")
    inspect = ("network", "inspect", "--verbose", "common")
    assert f"shop {address} on node1" in manager.cli(*inspect).out
    cluster.eventually(lambda: manager.cli(*inspect).out.count("in sync") == 3, "all nodes report the network as up to date")

    # Connectivity survives a daemon kill and a container restart.
    node.kill()
    assert "Directory listing" in fetch_from_container("http://web/")
    node.start()
    engine.docker("restart", "--time", "0", "shop")
    cluster.eventually(lambda: "Directory listing" in fetch_from_container("http://web/"), "the container is back")
    cluster.eventually(
        lambda: fetch_from_task(cluster[0], f"http://{address}/") == "hello", "tasks reach the restarted container"
    )

    # A rejected attachment reports the reason.
    for container, network, reason in (
        ("shop", "closed", "is not attachable"),
        ("shop", "nothing", 'no network named "nothing"'),
        ("over", "common", "has stopped"),
        ("nobody", "common", 'no container named "nobody" on this node'),
    ):
        refused = node.cli("network", "attach", network, container)
        assert refused.code == 3 or refused.code == 1
        assert reason in refused.err
    elsewhere = manager.cli("network", "attach", "common", "shop")
    assert "run this command on the container's node" in elsewhere.err

    # Detaching restores the container's configuration. A removed container is detached automatically.
    before = engine.docker("exec", "shop", "cat", "/etc/resolv.conf")
    assert "127.0.0.11" in before
    assert node.cli("network", "detach", "common", "shop").code == 0
    cluster.eventually(
        lambda: "127.0.0.11" not in engine.docker("exec", "shop", "cat", "/etc/resolv.conf"),
        "the container's resolv.conf is restored",
    )
    cluster.eventually(lambda: address not in engine.docker("exec", "shop", "ip", "address"), "its address is gone")
    assert node.cli("network", "attach", "common", "shop").code == 0
    engine.docker("rm", "--force", "shop")
    cluster.eventually(
        lambda: "shop" not in manager.cli("network", "inspect", "common").out, "the removed container is detached"
    )
