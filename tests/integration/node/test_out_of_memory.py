"""A child process that the kernel kills for lack of memory is reported alike on both executors, and doesn't fail its task."""

from __future__ import annotations

from tests.support.hosts.node import RunningNode

STACK = """
x-stackd: {executor: auto}
services:
  job:
    image: python:3-alpine
    command: [sh, -c, "(x=a; while :; do x=$$x$$x; done); until [ -e /tmp/done ]; do sleep 0.1; done"]
    deploy:
      mode: replicated-job
      resources: {limits: {memory: 16M}}
"""


def test_oom_kill_of_a_child_process_is_reported_although_the_task_keeps_running_and_completes(node: RunningNode) -> None:
    node.write("work.yaml", STACK)
    (problem,) = node.eventually(lambda: [one for one in node.status().problems if one.kind == "out-of-memory"], "it is listed")
    assert (problem.subject, problem.why) == ("work_job", "the kernel has killed 1 of its processes")
    assert [event.subject for event in node.events() if event.kind == "task.oom"] == ["work_job.1"]

    node.cli("exec", "work_job", "touch", "/tmp/done")
    node.converged("work_job")
    assert [(task.state, task.error) for task in node.history("work_job")] == [("complete", "")]
