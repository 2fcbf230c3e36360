"""Containers that `docker run` has made join networks of the cluster, and reach tasks on other nodes."""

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

pytestmark = [pytest.mark.needs("root", "net", "docker"), pytest.mark.timeout(300)]

IMAGE = "busybox:1"
SERVE = "mkdir -p /www; echo {name} > /www/index.html; exec httpd -f -p 80 -h /www"

STACK = """
name: my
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
    """Three nodes; the first one is a worker with an engine in its own network."""
    with network_of_hosts(3) as network, private_dockerd(namespace=network.hosts[0].namespace, hostname="node1") as engine:
        engine.import_image(IMAGE, busybox_archive())
        with cluster_of(3, engines=[engine], network=network) as cluster:
            cluster.nodes[:] = [*cluster.nodes[1:], cluster.nodes[0]]  # whoever is first founds the cluster
            cluster.form(managers=1)
            yield cluster


def run(engine: PrivateDockerd, name: str, command: str, *options: str) -> str:
    return engine.docker("run", "--detach", "--name", name, *options, IMAGE, "sh", "-c", command).strip()


def test_a_container_joins_a_network_and_leaves_it(cluster: Cluster) -> None:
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

    # It reaches tasks elsewhere by name, and is found by them and from their nodes.
    def asks(url: str) -> str:
        try:
            return engine.docker("exec", "shop", "timeout", "5", "wget", "-O-", url)
        except RuntimeError as error:
            return f"no answer: {error}"

    cluster.eventually(lambda: "Directory listing" in asks("http://web/"), "the container reaches the service")
    assert "Directory listing" in asks("http://tasks.my_web/")

    def fetched(node: ClusterNode, url: str) -> str:
        """What a task on the node gets; it may know the name, or the way, a little later than the container does."""
        try:
            return inside(node, "my_web", "python3", "-c", FETCH, url).strip()
        except subprocess.SubprocessError:
            return ""

    for one in cluster.nodes[:2]:
        cluster.eventually(lambda one=one: fetched(one, "http://shop/") == "hello", f"a task on {one.name} reaches it")
    inspect = ("network", "inspect", "--verbose", "common")
    assert f"shop {address} on node1" in manager.cli(*inspect).out
    cluster.eventually(lambda: manager.cli(*inspect).out.count("as it is to be") == 3, "all nodes have the network as it is")

    # It keeps all that while its daemon is killed, and after a start of its own.
    node.kill()
    assert "Directory listing" in asks("http://web/")
    node.start()
    engine.docker("restart", "--time", "0", "shop")
    cluster.eventually(lambda: "Directory listing" in asks("http://web/"), "the container is back")
    cluster.eventually(lambda: fetched(cluster[0], f"http://{address}/") == "hello", "and is reached")

    # Who can't join hears why.
    for container, network, reason in (
        ("shop", "closed", "only tasks may be on"),
        ("shop", "nothing", 'no network named "nothing"'),
        ("over", "common", "has stopped"),
        ("nobody", "common", 'no container named "nobody" on this node'),
    ):
        refused = node.cli("network", "attach", network, container)
        assert refused.code == 3 or refused.code == 1
        assert reason in refused.err
    elsewhere = manager.cli("network", "attach", "common", "shop")
    assert "run this command on the container's node" in elsewhere.err

    # Off the network it is as before, and one that is removed goes by itself.
    before = engine.docker("exec", "shop", "cat", "/etc/resolv.conf")
    assert "127.0.0.11" in before
    assert node.cli("network", "detach", "common", "shop").code == 0
    cluster.eventually(lambda: "127.0.0.11" not in engine.docker("exec", "shop", "cat", "/etc/resolv.conf"), "names are back")
    cluster.eventually(lambda: address not in engine.docker("exec", "shop", "ip", "address"), "its address is gone")
    assert node.cli("network", "attach", "common", "shop").code == 0
    engine.docker("rm", "--force", "shop")
    cluster.eventually(lambda: "shop" not in manager.cli("network", "inspect", "common").out, "the container is forgotten")
