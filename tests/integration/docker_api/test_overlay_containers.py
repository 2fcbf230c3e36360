"""Tests of standalone containers on overlay networks, with the Docker CLI on a real manager and a real worker."""

from __future__ import annotations

import json
from contextlib import ExitStack

import pytest

from tests.support.clients.docker_cli import DockerCommand
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.images.rootfs import busybox_archive

pytestmark = pytest.mark.needs("docker", "net")

IMAGE = "busybox:1"
SERVE = "sh -c 'mkdir -p /www; echo {} > /www/index.html; exec httpd -f -h /www'"
FETCH = "timeout 20 wget -qO-"


@pytest.fixture(scope="module")
def cluster():
    """Provide a manager and a worker, both with Docker, and a service `web` on the manager and the network `shared`."""
    with ExitStack() as stack:
        network = stack.enter_context(network_of_hosts(2))
        for host in network.hosts:  # as Docker would. Otherwise it warns, depending on the machine that runs the test
            host.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
        engines = [
            stack.enter_context(private_dockerd(namespace=host.namespace, hostname=f"node{host.number + 1}"))
            for host in network.hosts
        ]
        for engine in engines:
            engine.import_image(IMAGE, busybox_archive())
        cluster = stack.enter_context(cluster_of(2, engines=engines, network=network))
        cluster.form(managers=1)
        docker = DockerCommand(cluster[0])
        docker("network create -d overlay --attachable --subnet 10.99.0.0/24 shared")
        docker("network create -d overlay closed")
        options = "--network shared --constraint node.role==manager --stop-grace-period 0s --health-cmd 'wget -qO- 127.0.0.1'"
        docker(
            f"service create -d --no-resolve-image --name web {options} --health-interval 0.5s {IMAGE} {SERVE.format('web')}"
        )
        cluster[0].converged("web")
        yield cluster


def networks_of(docker, container):
    found = json.loads(docker(f"inspect {container}"))[0]["NetworkSettings"]["Networks"]
    return {name: one["IPAddress"] for name, one in found.items()}


def test_tasks_container_shows_its_overlay_address_and_its_own_command(cluster):
    docker = DockerCommand(cluster[0])
    (container,) = docker("ps -q --filter network=shared --filter is-task=true").split()
    (address,) = networks_of(docker, container).values()
    assert f"inet {address}/24" in docker(f"exec {container} ip address")
    assert docker(f"inspect -f '{{{{.Path}}}}' {container}") == "sh\n"
    assert docker("ps -q --filter is-task=false") == ""


def test_container_on_a_worker_is_on_the_network_before_its_program_starts(cluster):
    manager, worker = DockerCommand(cluster[0]), DockerCommand(cluster[1])
    worker(f"run -d --name shop --network shared --network-alias store --ip 10.99.0.77 {IMAGE} {SERVE.format('shop')}")
    assert worker(f"run --rm --network shared {IMAGE} {FETCH} web") == "web\n"
    assert networks_of(worker, "shop") == {"shared": "10.99.0.77"}
    assert "shared" in worker("network ls --filter driver=overlay")
    cluster.eventually(
        lambda: manager.run(f"run --rm --network shared {IMAGE} {FETCH} store").out == "shop\n", "the alias works"
    )

    worker("network disconnect shared shop")
    assert "10.99.0.77" not in worker("exec shop ip address")
    worker("restart -t 0 shop")
    cluster.eventually(lambda: worker.run(f"exec shop {FETCH} 127.0.0.1").out == "shop\n", "it starts without the network")
    worker("network connect shared shop")
    assert worker(f"exec shop {FETCH} web") == "web\n"
    worker("rm -f shop")
    cluster.eventually(lambda: not any((cluster[1].data / "docker/gates").iterdir()), "the start gates are deleted")


def test_refused_container_is_not_created(cluster):
    worker = DockerCommand(cluster[1])
    before = set(worker("ps -aq").split())
    assert "not manually attachable" in worker.refused(f"create --network closed {IMAGE} true")
    assert "not an address of network" in worker.refused(f"create --network shared --ip 10.1.1.1 {IMAGE} true")
    assert set(worker("ps -aq").split()) <= before


@pytest.mark.long
def test_container_is_reconnected_after_restarts_and_renamed(cluster):
    worker = DockerCommand(cluster[1])
    worker(f"run -d --name one --network shared {IMAGE} sh -c '{FETCH} web; exec sleep 1000'")
    cluster[1].stop()
    cluster[1].engine.docker("restart", "-t", "0", "one")
    cluster[1].start()
    cluster.eventually(lambda: worker("logs one") == "web\nweb\n", "its program waits for the daemon")
    worker("rename one two")
    cluster.eventually(lambda: worker.run("exec two ping -c1 two").code == 0, "the new name resolves")
    worker("rm -f two")
    assert worker.run(f"run --rm --network shared {IMAGE} no-such-program").code == 127


@pytest.mark.long
@pytest.mark.needs("docker-compose")
@pytest.mark.parametrize("node", [0, 1], ids=["manager", "worker"])
@pytest.mark.parametrize("networks", ["[shared]", "[default, shared]", "{default: {}, shared: {priority: 1}}"])
def test_compose_project_joins_an_external_overlay(cluster, node, networks, tmp_path):
    file = tmp_path / "compose.yaml"
    service = f"{{image: '{IMAGE}', command: [sleep, '1000'], stop_grace_period: 0s, networks: {networks}}}"
    file.write_text(f"name: shop\nservices: {{app: {service}, db: {service}}}\nnetworks: {{shared: {{external: true}}}}\n")
    compose = DockerCommand(cluster[node], "docker-compose")
    try:
        compose(f"-f {file} up -d")
        assert compose(f"-f {file} exec -T app {FETCH} web") == "web\n"
        compose(f"-f {file} exec -T app ping -c1 db")
        task = DockerCommand(cluster[0])("ps -q --filter is-task=true").strip()
        cluster.eventually(lambda: DockerCommand(cluster[0]).run(f"exec {task} ping -c1 app").code == 0, "the task reaches it")
        assert "Recreate" not in compose(f"-f {file} up -d")
    finally:
        compose(f"-f {file} down")
