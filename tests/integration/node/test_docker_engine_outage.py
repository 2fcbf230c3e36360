"""A Docker Engine outage loses no state, and the node resumes work once the Docker Engine is back."""

from __future__ import annotations

from stackd.api.views import TaskView
from tests.support.builders.stack_files import wait_for_signal_handlers, workers
from tests.support.hosts.node import RunningNode


def test_node_accepts_changes_during_a_docker_engine_restart_and_then_converges(docker_node: RunningNode) -> None:
    node = docker_node
    engine = node.engine
    assert engine is not None
    node.write("work.yaml", workers())
    node.converged("work_job")
    before = {task.id for task in wait_for_signal_handlers(node)}

    engine.stop()
    try:
        status = node.cli("status")
        assert status.code == 0
        assert "work" in status.out
        node.write("work.yaml", workers(replicas=4))
        node.until(lambda services: services["work_job"].replicas == 4, "changes are accepted while dockerd is down")
        assert len(node.tasks("work_job")) == 4
        assert {task.id for task in node.history("work_job")} >= before
        assert not node.services()["work_job"].converged
    finally:
        engine.start()

    node.until(lambda services: services["work_job"].converged and services["work_job"].running == 4, "all run again")

    def all_ended() -> list[TaskView]:
        tasks = [task for task in node.history("work_job") if task.id in before]
        return tasks if all(task.exit_code is not None for task in tasks) else []

    ended = node.eventually(all_ended, "the old tasks' exit codes are recorded")
    assert {task.exit_code for task in ended} == {0}, "the engine stops its containers with SIGTERM"
    assert {task.state for task in ended} == {"failed"}, "a task that the engine stopped has not completed"


def test_daemon_started_while_the_docker_engine_is_down_waits_for_it(docker_node: RunningNode) -> None:
    node = docker_node
    engine = node.engine
    assert engine is not None
    node.write("work.yaml", workers(replicas=1))
    node.converged("work_job")
    (before,) = node.tasks("work_job")
    node.kill()

    engine.kill()
    try:
        node.start()
        assert node.cli("status").code == 0
        assert [task.id for task in node.tasks("work_job")] == [before.id]
        assert not any(task.state == "failed" for task in node.history("work_job"))
    finally:
        engine.start()

    def known() -> bool:
        return next(task.exit_code for task in node.history("work_job") if task.id == before.id) is not None

    node.eventually(known, "the end of the old task is known")
    node.until(lambda services: services["work_job"].converged, "the task is replaced")
    assert len(node.history("work_job")) == 2
