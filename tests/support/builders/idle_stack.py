"""An idle test stack: one service with four sleeping tasks, spread over the nodes."""

from __future__ import annotations

from tests.support.hosts.cluster import ClusterNode

SLEEPERS = """
name: shop
x-stackd: {executor: process}
services:
  sleeper:
    image: busybox
    command: ["sleep", "1000"]
    deploy:
      replicas: 4
"""


def deploy(node: ClusterNode) -> None:
    """Deploy the idle stack with `stackd apply`, and wait until it runs."""
    done = node.cli("apply", "-f", node.write("stack.yaml", SLEEPERS), "--yes")
    assert done.code == 0, done.err


def running(node: ClusterNode) -> set[tuple[str, int]]:
    """Return the ID and PID of each running task, as this manager sees them. Compare two results to detect restarts."""
    return {(task.id, task.pid) for task in node.running_tasks()}
