"""The Docker CLI forms a three-node cluster, works through a follower, and keeps working while the leader dies."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

import pytest

from tests.support.clients.docker_cli import DockerCommand, run_all_commands
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of
from tests.support.hosts.dockerd import PATH, private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.images.archives import busybox_image, docker_archive

pytestmark = pytest.mark.needs("root", "net", "docker")

IMAGE = "hello:1"


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Start three daemons that are not in a cluster yet, each on a freshly installed Docker Engine."""
    with network_of_hosts(3) as network, ExitStack() as stack:
        engines = [
            stack.enter_context(private_dockerd(namespace=host.namespace, hostname=f"node{host.number + 1}", firewall=True))
            for host in network.hosts
        ]
        yield stack.enter_context(cluster_of(3, engines=engines, network=network))


def serves_hello(node: ClusterNode, client: ClusterNode) -> bool:
    """Return True if an HTTP request from `client` to port 8080 of `node` gets the test page."""
    command = [*client.where, "busybox", "wget", "-q", "-O", "-", f"http://{node.host_of.address}:8080/"]
    try:
        return subprocess.run(command, capture_output=True, env={"PATH": PATH}, timeout=3, check=False).stdout == b"hello\n"
    except subprocess.TimeoutExpired:
        return False


def test_swarm_tutorial_forms_a_cluster_on_fresh_docker_engines_that_survives_losing_its_leader(cluster: Cluster) -> None:
    one, two, three = map(DockerCommand, cluster.nodes)
    assert "This node is not a swarm manager" in one.refused("node ls")
    output = one("swarm init --advertise-addr eth0")
    assert "docker swarm join --token STKN-1-" in output
    assert "already part of a swarm" in one.refused("swarm init")
    join = next(line for line in one("swarm join-token manager").splitlines() if "swarm join" in line)
    assert "invalid or incomplete join token" in two.refused("swarm join --token SWMTKN-1-x 10.213.0.1:2377")
    for docker in (two, three):
        assert "joined a swarm as a manager" in docker(join.strip().removeprefix("docker "))
    cluster.until_ready(3)

    archive = cluster[0].home / "hello.tar"
    archive.write_bytes(busybox_image(name=IMAGE, form=docker_archive))
    assert cluster[0].cli("image", "push", "--file", archive).code == 0
    run_all_commands(two, cluster[1].home, image=IMAGE, node="node2")

    # Two replicas on one node share a port, and the routing mesh serves it on every node. Both need stackd's own networking.
    two(
        "service create --detach --no-resolve-image --name mesh --replicas 2 --constraint node.hostname==node1 "
        f"--publish 8080:80 {IMAGE} sh -c 'echo hello > /index.html; exec busybox httpd -f -p 80 -h /'"
    )
    cluster.eventually(lambda: "2/2" in two("service ls --filter name=mesh"), "both replicas run")
    for node in cluster.nodes:
        cluster.eventually(partial(serves_hello, node, cluster[0]), f"{node.name} serves the published port")
    two("service rm mesh")

    one("service create --detach --no-resolve-image --name before IMAGE sleep 1000".replace("IMAGE", IMAGE))
    cluster[0].kill()
    two(f"service create --detach --no-resolve-image --name after {IMAGE} sleep 1000")  # there is no leader for a moment
    assert {"before", "after"} <= set(three("service ls --format '{{.Name}}'").split())
    cluster.eventually(lambda: "Unreachable" in two("node ls"), "the killed manager is unreachable")

    cluster[0].start()
    cluster.until_ready(3)
    old = two("swarm join-token --quiet worker")
    assert two("swarm join-token --quiet --rotate worker") != old
    keys = cluster[2].data / "key"
    unlocked = keys.read_bytes()
    two("swarm update --task-history-limit 3 --autolock --dispatcher-heartbeat 9s")
    shown = two("info")
    assert "Heartbeat Period: 9 seconds" in shown
    assert "no effect in stackd: Dispatcher.HeartbeatPeriod" in shown
    key = two("swarm unlock-key --quiet").strip()
    cluster.eventually(lambda: keys.read_bytes() != unlocked, "the third manager has locked its keys")
    cluster[2].kill()
    cluster[2].start()
    assert "locked" in three("info --format '{{.Swarm.LocalNodeState}}'")
    assert three.run("swarm unlock", "wrong\n").code
    assert three.run("swarm unlock", f"{key}\n").code == 0
    cluster.until_ready(3)
    two("swarm update --autolock=false")
    root = two("swarm ca")
    assert "BEGIN CERTIFICATE" in root
    assert two("swarm ca --rotate --quiet") != root
    assert two("swarm ca") != root
    three("swarm leave --force")
    assert "inactive" in three("info --format '{{.Swarm.LocalNodeState}}'")
    cluster.eventually(lambda: "node3" not in two("node ls"), "node3 is removed from the node list")
