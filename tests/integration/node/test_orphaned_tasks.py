"""Orphaned tasks of a lost data directory are stopped or reported, so they don't run unnoticed."""

from __future__ import annotations

import re
import shutil
import subprocess

from tests.support.builders.stack_files import workers
from tests.support.hosts.node import RunningNode, alive


def _lose_data(node: RunningNode) -> None:
    """Kill the daemon, delete its data directory and restart it. Its old tasks keep running."""
    node.kill()
    shutil.rmtree(node.data)
    node.start()
    node.converged("work_job")


def test_task_processes_left_running_after_the_daemon_lost_its_state_are_stopped(process_node: RunningNode) -> None:
    node = process_node
    node.write("work.yaml", workers(replicas=2))
    node.converged("work_job")
    before = [task.pid for task in node.tasks("work_job")]
    _lose_data(node)
    node.eventually(lambda: not any(map(alive, before)), "the orphaned processes have exited")
    assert all(alive(task.pid) for task in node.tasks("work_job"))


def test_status_reports_orphaned_containers_with_a_command_that_removes_them(docker_node: RunningNode) -> None:
    node = docker_node
    assert node.engine is not None
    node.write("work.yaml", workers(replicas=2))
    node.converged("work_job")
    before = {task.container_id for task in node.tasks("work_job")}
    assert "rm -f" not in node.cli("status").out
    _lose_data(node)
    node.eventually(lambda: "2 containers from an earlier installation" in node.cli("status").out, "`stackd status` names them")
    for command in (("node", "ls"), ("node", "inspect", "self")):
        assert "2 containers from an earlier installation" in node.cli(*command).out
    (remedy,) = re.findall(r"to remove orphans, run `(docker .*?)`", node.cli("status").out)
    subprocess.run(["sh", "-c", remedy], check=True, capture_output=True)
    left = set(node.engine.docker("ps", "--quiet", "--no-trunc").split())
    assert not before & left
    assert {task.container_id for task in node.tasks("work_job")} <= left
    node.eventually(lambda: "earlier installation" not in node.cli("status").out, "the orphan warning is gone")


def test_containers_of_another_stackd_on_the_same_docker_engine_are_not_orphans(
    docker_node: RunningNode, second_node: RunningNode
) -> None:
    for number, node in enumerate((docker_node, second_node)):
        node.write("work.yaml", workers(replicas=1, name=f"work{number}"))
        node.converged(f"work{number}_job")
    second_node.kill()
    second_node.start()
    second_node.converged("work1_job")
    assert "earlier installation" not in second_node.cli("status").out
