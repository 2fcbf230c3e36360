"""Tests of the options of `docker swarm`, on real nodes."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from tests.support.clients.docker_cli import DockerCommand
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.images.rootfs import busybox_archive

pytestmark = [pytest.mark.needs("docker", "net"), pytest.mark.long]


def join(first, second, role, options=""):
    token = DockerCommand(first)(f"swarm join-token -q {role}").strip()
    return DockerCommand(second).run(f"swarm join {options} --token {token} {first.address}")


def test_overlay_traffic_uses_the_data_path_address_and_port():
    with ExitStack() as stack:
        network = stack.enter_context(network_of_hosts(2))
        engines = [stack.enter_context(private_dockerd(namespace=host.namespace)) for host in network.hosts]
        for host, engine in zip(network.hosts, engines, strict=True):
            engine.import_image("busybox:1", busybox_archive())
            device = host.run("ip", "-o", "address", "show", "to", host.address).split()[1]
            host.run("ip", "address", "add", f"192.168.77.{host.number + 1}/24", "dev", device)
            only = f"udp dport 2377 drop; ip daddr {host.address} udp dport 4242 drop"
            host.run("nft", f"table inet test {{ chain in {{ type filter hook input priority -10; {only}; }}; }}")
        cluster = stack.enter_context(cluster_of(2, engines=engines, network=network))
        first, second = DockerCommand(cluster[0]), DockerCommand(cluster[1])
        init = f"swarm init --advertise-addr {cluster[0].host_of.address}"
        assert "data path address must be" in first.refused(f"{init} --data-path-addr 192.168.77.9")
        assert "1024-49151" in first.refused(f"{init} --data-path-port 80")
        first(f"{init} --data-path-addr 192.168.77.1 --data-path-port 4242")
        assert join(cluster[0], cluster[1], "worker", "--data-path-addr 192.168.77.2").code == 0
        assert first("info -f {{.Swarm.Cluster.DataPathPort}}") == "4242\n"

        first("network create -d overlay --attachable shared")
        serve = "busybox:1 sh -c 'echo hello > /tmp/index.html; exec httpd -f -h /tmp'"
        options = "--network shared -p 8080:80 --constraint node.role==manager --stop-grace-period 0s"
        first(f"service create -d --no-resolve-image --name web {options} {serve}")
        for target in ("--network shared busybox:1 wget -qO- web", "--network host busybox:1 wget -qO- 127.0.0.1:8080"):
            cluster.eventually(lambda target=target: second.run(f"run --rm {target}").out == "hello\n", f"an answer: {target}")


def test_docker_alone_locks_unlocks_and_recovers_a_cluster():
    with cluster_of(2) as cluster:
        docker, address = DockerCommand(cluster[0]), cluster[0].host_of.address
        docker(f"swarm init --advertise-addr {address} --autolock")
        key = docker("swarm unlock-key -q")
        cluster[0].stop()
        cluster[0].start()
        assert 'Please use "docker swarm unlock"' in docker.refused("node ls")
        assert "invalid key" in docker.run("swarm unlock", "wrong\n").err
        assert docker.run("swarm unlock", key).code == 0

        taken = join(cluster[0], cluster[1], "manager", "--listen-addr 192.168.77.9:2377")
        assert "cannot join as a manager: cannot listen on" in taken.err
        assert len(docker("node ls -q").split()) == 1
        assert join(cluster[0], cluster[1], "manager").code == 0
        cluster.until_ready(managers=2)
        docker("network create -d overlay before")

        cluster[1].kill()
        docker(f"swarm init --force-new-cluster --advertise-addr {address}")
        docker("network create -d overlay after")
        assert {"before", "after"} <= set(docker("network ls --format {{.Name}}").split())
        docker("node demote node2")
        docker("node rm -f node2")
