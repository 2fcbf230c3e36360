"""Tests of tasks that mount Docker's socket, on a real node."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest

from tests.support.clients.docker_api import ApiClient
from tests.support.hosts.dockerd import private_dockerd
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
