"""A container that Docker starts again never runs beside the task that has replaced it."""

from __future__ import annotations

import pytest

from tests.integration.node.conftest import IMAGE
from tests.support.hosts.node import RunningNode


def stack(network: str, condition: str = "any") -> str:
    return f"""
services:
  hub:
    image: {IMAGE}
    command: [python3, -c, "import time; time.sleep(9999)"]
    stop_grace_period: 100ms
    {network}
    deploy:
      restart_policy: {{condition: {condition}, delay: 10ms}}
      update_config: {{monitor: 10ms}}
"""


def running(node: RunningNode) -> list[str]:
    return node.engine.docker("ps", "--quiet", "--filter", "name=home_hub").split()


def deploy(node: RunningNode, text: str) -> str:
    """Deploy the stack, and return its container."""
    node.write("home.yaml", text)
    node.converged("home_hub")
    (container,) = running(node)
    return container


def until_only_another_runs(node: RunningNode, old: str) -> None:
    node.eventually(lambda: len(found := running(node)) == 1 and old not in found, "only the replacement runs")


@pytest.mark.parametrize("network", ["network_mode: none", pytest.param("", marks=pytest.mark.long)])
def test_replaced_container_is_stopped_each_time_even_if_the_daemon_missed_its_start(docker_node, network) -> None:
    node = docker_node
    old = deploy(node, stack(network))
    node.engine.docker("restart", "-t", "0", old)
    until_only_another_runs(node, old)
    replacement = running(node)

    node.engine.docker("start", old)
    until_only_another_runs(node, old)

    node.kill()
    node.engine.docker("start", old)
    node.start()
    until_only_another_runs(node, old)
    assert running(node) == replacement


@pytest.mark.long
def test_container_without_a_replacement_runs_until_it_gets_one(docker_node) -> None:
    node = docker_node
    old = deploy(node, stack("network_mode: none", "none"))
    node.engine.docker("restart", "-t", "0", old)
    node.eventually(lambda: any(event.kind == "task.given_up" for event in node.events()), "the task is given up")
    node.engine.docker("exec", old, "python3", "-c", "import time; time.sleep(2)")  # fails if the container is stopped

    node.cli("restart", "home")
    until_only_another_runs(node, old)
