"""The same port can be published on 0.0.0.0 and on [::], as Compose files do."""

from __future__ import annotations

import subprocess
from contextlib import ExitStack
from functools import partial

import pytest

from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.images.rootfs import busybox_archive

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net", "docker")]

STACK = """\
services:
  web:
    image: busybox
    command: [busybox, httpd, -f, -p, "80", -h, /etc]
    stop_grace_period: 0s
    ports: ["0.0.0.0:8080:80", "[::]:8080:80"]
    deploy: {update_config: {monitor: 100ms}}
"""


@pytest.mark.parametrize("executor", ["docker", "process"])
def test_published_port_answers_on_ipv4_and_ipv6(executor):
    with ExitStack() as stack:
        network = stack.enter_context(network_of_hosts(1))
        (host,) = network.hosts
        engines = [stack.enter_context(private_dockerd(namespace=host.namespace))] if executor == "docker" else []
        for engine in engines:
            engine.import_image("busybox:latest", busybox_archive())
        node = stack.enter_context(cluster_of(1, engines=engines, network=network))[0]
        node.init()
        (node.home / "dual.yaml").write_text(STACK + ("" if engines else "    x-stackd: {executor: process}\n"))
        done = node.cli("apply", "-f", node.home / "dual.yaml", seconds=120)
        assert done.code == 0, done.out + done.err
        for address in ("127.0.0.1", "[::1]"):
            command = [*host.enter, "curl", "--noproxy", "*", "-gfsm", "2", f"http://{address}:8080/hosts"]
            fetch = partial(subprocess.run, command, capture_output=True, check=False)
            node.eventually(lambda fetch=fetch: fetch().returncode == 0, f"{address} answers")
