"""A task that exits or disappears is replaced, and its exit is recorded."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest

from stackd.api.views import TaskView
from tests.support.builders.stack_files import wait_for_signal_handlers, workers
from tests.support.hosts.node import RunningNode

pytestmark = pytest.mark.usefixtures("shared_nodes")


def _deployed(node: RunningNode) -> list[TaskView]:
    file = node.home / "work.yaml"
    file.write_text(workers(replicas=2))
    assert node.cli("apply", "-f", file, "--detach").code == 0
    node.converged("work_job")
    return wait_for_signal_handlers(node)


def _replaced(node: RunningNode, lost: TaskView, kept: TaskView) -> TaskView:
    """Wait until `lost` is replaced in its slot, and return its final view."""

    def runs_again() -> bool:
        return [task.state for task in node.tasks("work_job") if task.id != lost.id] == ["running", "running"]

    node.eventually(runs_again, "the lost task is replaced")
    new, other = node.tasks("work_job")
    assert new.slot == lost.slot
    assert (other.id, other.pid, other.container_id) == (kept.id, kept.pid, kept.container_id)
    return next(task for task in node.history("work_job") if task.id == lost.id)


def test_killed_task_is_replaced_and_its_exit_code_is_recorded(node: RunningNode) -> None:
    first, second = _deployed(node)
    os.kill(first.pid, signal.SIGKILL)
    ended = _replaced(node, first, second)
    assert (ended.state, ended.exit_code) == ("failed", 137)
    node.converged("work_job")


def test_failed_task_is_replaced_and_its_exit_code_is_recorded(node: RunningNode) -> None:
    first, second = _deployed(node)
    os.kill(first.pid, signal.SIGUSR1)
    ended = _replaced(node, first, second)
    assert (ended.state, ended.exit_code, ended.error) == ("failed", 7, "task: non-zero exit (7)")


def test_task_is_replaced_after_its_container_is_removed_manually(docker_node: RunningNode) -> None:
    first, second = _deployed(docker_node)
    assert docker_node.engine is not None
    docker_node.engine.docker("rm", "--force", first.container_id)
    ended = _replaced(docker_node, first, second)
    assert ended.state == "failed"
    assert ended.error


def test_task_is_replaced_after_the_process_that_supervises_it_is_killed(process_node: RunningNode) -> None:
    first, second = _deployed(process_node)
    monitor = process_node.data / "process" / "tasks" / first.id / "monitor"
    os.kill(int(monitor.read_text().split()[0]), signal.SIGKILL)
    ended = _replaced(process_node, first, second)
    assert (ended.state, ended.exit_code) == ("failed", 137)
    assert "monitor process was killed" in ended.error
    process_node.eventually(lambda: not Path(f"/proc/{first.pid}").exists(), "its process is gone")
