"""A failed update triggers the stack file's `failure_action`, and `apply` reports the real result."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.builders.stack_files import workers
from tests.support.hosts.node import RunningNode

pytestmark = pytest.mark.usefixtures("shared_nodes")


def _deploy(node: RunningNode, update: str) -> Path:
    """Apply a stack with three healthy tasks, and return its file."""
    file = node.home / "work.yaml"
    file.write_text(workers("good", update=update))
    done = node.cli("apply", "-f", file)
    assert done.code == 0, done.err
    return file


def test_unknown_image_pauses_the_rollout_with_the_docker_error_and_no_downtime(docker_node: RunningNode) -> None:
    node = docker_node
    file = _deploy(node, "delay: 1s, monitor: 2s, failure_action: pause")
    before = node.tasks("work_job")

    with node.watching() as seen:
        file.write_text(file.read_text().replace("python:3-alpine", "localhost:1/nobody/has-this:1\n    pull_policy: never"))
        done = node.cli("apply", "-f", file)

    assert done.code == 5
    assert "paused" in done.err
    assert "localhost:1" in done.err
    assert min(services["work_job"].running for services in seen) == 3
    running = [task for task in node.tasks("work_job") if task.state == "running"]
    assert [(task.id, task.container_id) for task in running] == [(task.id, task.container_id) for task in before]
    rejected = [task for task in node.history("work_job") if task.state == "rejected"]
    assert rejected
    assert all("localhost:1" in task.error for task in rejected)
    assert not node.status().converged


def test_crashing_release_pauses_the_rollout_until_a_good_release_is_applied(node: RunningNode) -> None:
    file = _deploy(node, "delay: 1s, monitor: 2s, failure_action: pause")
    before = node.tasks("work_job")

    file.write_text(workers("bad", update="delay: 1m, monitor: 1m, failure_action: pause"))
    done = node.cli("apply", "-f", file)

    assert done.code == 5
    assert "non-zero exit (3)" in done.err
    after = {task.id for task in node.tasks("work_job")}
    assert len(after & {task.id for task in before}) == 2
    (service,) = node.services().values()
    assert service.rollout is not None
    assert (service.rollout.state, service.health) == ("paused", "failed")

    file.write_text(workers("better", update="monitor: 100ms, failure_action: pause"))
    done = node.cli("apply", "-f", file)
    assert done.code == 0, done.err
    assert all(task.state == "running" for task in node.tasks("work_job"))


def test_crashing_release_is_rolled_back_with_failure_action_rollback(node: RunningNode) -> None:
    file = _deploy(node, "delay: 1s, monitor: 2s, failure_action: rollback")
    spec = node.services()["work_job"].spec_digest
    before = node.tasks("work_job")

    file.write_text(workers("bad", update="delay: 1m, monitor: 1m, failure_action: rollback"))
    done = node.cli("apply", "-f", file)

    assert done.code == 6
    assert "non-zero exit (3)" in done.err
    service = node.services()["work_job"]
    assert (service.spec_digest, service.running) == (spec, 3)
    node.until(lambda services: services["work_job"].converged, "the task that came back has run for long enough")
    assert len({task.id for task in node.tasks("work_job")} & {task.id for task in before}) == 2


def test_crashing_release_is_fully_rolled_out_with_failure_action_continue(node: RunningNode) -> None:
    update = "monitor: 1s, failure_action: continue"
    file = _deploy(node, update)

    file.write_text(workers("bad", update=update))
    assert node.cli("apply", "-f", file, "--detach").code == 0

    services = node.until(
        lambda services: (rollout := services["work_job"].rollout) is not None and rollout.state == "completed",
        "the rollout has come to its end",
    )
    rollout = services["work_job"].rollout
    assert rollout is not None
    assert rollout.failed >= 3
    assert "failed tasks" in rollout.message
    assert not node.services()["work_job"].converged
    assert node.cli("apply", "-f", file, "--timeout", "500ms").code == 4
