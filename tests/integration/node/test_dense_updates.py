"""Updates of a service that has more tasks on one node than are updated eagerly (design/networks)."""

from __future__ import annotations

import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from benchmarks.scale.dense_node import create, roll
from stackd.agent.executor.task_dir import TaskDirectory
from stackd.net.overlay.balancer import EAGER_TASKS
from tests.support.hosts.cluster import ClusterNode, cluster_of

pytestmark = [pytest.mark.needs("root", "net"), pytest.mark.long, pytest.mark.timeout(600)]

REPLICAS = 2 * EAGER_TASKS


def init_pids(node: ClusterNode, stack: str) -> list[str]:
    records = (TaskDirectory(path).record() for path in (node.data / "process/tasks").iterdir())
    return [record.init.split()[0] for record in records if record is not None and record.stack == stack]


def request_from(pid: str) -> str:
    """Return the start of the response to one request that a task sends to the web service by name, or the error."""
    command = ("nsenter", "--target", pid, "--net", "--mount", "busybox", "nc", "-w", "10", "dense_web", "80")
    done = subprocess.run(command, input="GET / HTTP/1.0\r\n\r\n", capture_output=True, text=True, check=False)
    return done.stdout[:5] or done.stderr


def test_idle_tasks_reach_a_virtual_ip_on_the_first_try_during_an_update_and_with_the_daemon_stopped() -> None:
    with cluster_of(1) as cluster:
        cluster.form(managers=1)
        node = cluster[0]
        create(node, "dense", REPLICAS)
        clients = node.write(
            "clients.yaml",
            "name: clients\nx-stackd: {executor: process}\nnetworks: {default: {name: dense_default, external: true}}\n"
            "services: {idle: {image: busybox, command: [sleep, '600'], deploy: {replicas: 8, update_config: {monitor: 1ns}}}}",
        )
        assert node.cli("apply", "-f", clients, "--resolve-image", "never").code == 0
        *during, last = init_pids(node, "clients")
        responses = []
        with ThreadPoolExecutor(1) as pool:
            update = pool.submit(roll, node, "dense", REPLICAS)
            while not update.done():  # one more task joins in every few requests
                responses += map(request_from, during[: 1 + len(responses) // 3])
            update.result()
        assert set(responses) == {"HTTP/"}
        assert node.stop() == 0
        assert request_from(last) == "HTTP/"
