"""Tests of tasks that mount Docker's socket, on a real node."""

from __future__ import annotations

import os
import shutil
import signal
from pathlib import Path

import pytest

from tests.support.clients.docker_api import ApiClient
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.hosts.node import running_node
from tests.support.images.rootfs import busybox_archive

pytestmark = pytest.mark.needs("docker")

STACK = """
services:
  proxy:
    image: busybox:1
    command: [sleep, "1000"]
    stop_grace_period: 0s
    volumes: ["/var/run/docker.sock:/docker.sock:ro"]
"""


def keepers(node):
    commands = {int(path.name): read(path / "cmdline") for path in Path("/proc").glob("[0-9]*")}
    return [pid for pid, command in commands.items() if b"socket_keeper" in command and bytes(node.data) in command]


def read(path):
    try:
        return path.read_bytes()
    except OSError:
        return b""


def test_task_keeps_the_clusters_api_through_restarts_of_the_daemon_and_its_keeper():
    with private_dockerd(isolated=True) as engine:
        engine.import_image("busybox:1", busybox_archive())
        with running_node("docker", engine) as node:
            node.write("edge.yaml", STACK)
            node.converged("edge_proxy")
            (container,) = node.containers()
            inside = ApiClient(Path(f"/proc/{engine.inspect(container)['State']['Pid']}/root/docker.sock"))
            assert [one["Id"][:12] for one in inside.get("/containers/json")] == [container]

            (first,) = keepers(node)
            os.kill(first, signal.SIGKILL)
            node.eventually(lambda: set(keepers(node)) - {first}, "another keeper runs")
            for end in (node.kill, node.stop):
                assert [one["Spec"]["Name"] for one in inside.get("/services")] == ["edge_proxy"]
                end()
                node.start()
            assert inside.request("GET", "/services", headers={"Sec-Fetch-Mode": "cors"}).status == 200
            assert node.containers() == [container]


TRAEFIK_STACK = """
services:
  proxy:
    image: busybox:1
    command: [/traefik, --providers.swarm, --providers.swarm.refreshSeconds=1, --entrypoints.web.address=:80]
    stop_grace_period: 0s
    ports: ["8080:80"]
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock:ro
      - {traefik}:/traefik:ro
      - /lib:/lib:ro  # the host's Traefik may be linked dynamically
      - /lib64:/lib64:ro
  web:
    image: busybox:1
    command: [sh, -c, "echo {page} > /tmp/index.html; exec httpd -f -h /tmp"]
    stop_grace_period: 0s
    ports: ["8081:80"]
    deploy:
      labels: {{traefik.http.routers.web.rule: "PathPrefix(`/`)", traefik.http.services.web.loadbalancer.server.port: "80"}}
"""


@pytest.mark.long
@pytest.mark.needs("net", "traefik")
def test_traefik_with_the_usual_mount_routes_across_a_restart_and_an_update():
    with network_of_hosts(1) as network, private_dockerd(namespace=network.hosts[0].namespace) as engine:
        engine.import_image("busybox:1", busybox_archive())
        with cluster_of(1, engines=[engine], network=network) as cluster:
            cluster.form(managers=1)
            node, file = cluster[0], cluster[0].home / "edge.yaml"
            fetch = ("busybox", "timeout", "5", "busybox", "wget", "-qO-", f"http://{node.host_of.address}:8080/")
            for page in ("one", "two"):
                file.write_text(TRAEFIK_STACK.format(traefik=os.path.realpath(shutil.which("traefik")), page=page))
                done = node.cli("apply", "--detach", "-f", file)
                assert done.code == 0, done.err
                node.eventually(lambda page=page: node.host_of.run(*fetch).strip() == page, f"Traefik serves page {page}")
                node.stop()
                node.start()
            assert len(node.history("edge_proxy")) == 1
