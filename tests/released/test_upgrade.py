"""What `test_rolling_upgrade.py` leaves out: a worker, locked managers, a directory source, `apply` and a single node.

Tasks must keep running, old and new command lines and nodes must work together, and all managers must keep the same state.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path

import pytest

from stackd.api.node import UNLOCK, UnlockRequest
from stackd.base.errors import StackdError
from stackd.base.levels import FEATURE_LEVEL, OLDEST_LEVEL
from tests.released.life import run
from tests.released.mixed_cluster import MANAGERS, MixedCluster
from tests.released.releases import Release
from tests.support.builders.stack_files import web, workers
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of
from tests.support.hosts.dockerd import WITH_HOSTNAME
from tests.support.hosts.node import STACKD, WAIT_SECONDS, RunningNode, free_port, http, running_node

pytestmark = [pytest.mark.needs("root", "net", "git"), pytest.mark.timeout(1200)]

REFUSAL = "the cluster is at feature level"
"""Part of the error that an old daemon reports for a data directory at a newer feature level."""

STEADY = """\
name: steady
x-stackd: {executor: process}
services:
  web:
    image: busybox
    command: ["sleep", "100000"]
    environment: {GREETING: hello}
    configs: [site]
    secrets: [password]
    ports: ["18090:80"]
    networks: [front]
    healthcheck: {test: ["CMD", "true"], interval: 1s}
    deploy: {replicas: 4}
  everywhere:
    image: busybox
    command: ["sleep", "100000"]
    deploy: {mode: global}
  job:
    image: busybox
    command: ["true"]
    deploy: {mode: replicated-job}
networks: {front: {}}
configs: {site: {content: "listen 80"}}
secrets: {password: {content: "a secret"}}
"""
"""A stack that is synced from a source and never changes. The upgrade must not restart its tasks."""


class Upgrade(MixedCluster):
    """Drives the upgrade of three managers and a worker, which all start on the old release. Autolock is enabled."""

    def __init__(self, cluster: Cluster, release: Release) -> None:
        super().__init__(cluster, release)
        self.old = release.program
        self._changes = 0
        self._nodes: dict[str, str] = {}
        """The node of each task of the steady stack, by task ID."""

    def form_cluster(self) -> None:
        """Start the first node with a directory source, form the cluster, and enable autolock."""
        first, *others = self.cluster.nodes
        first.write("steady.yaml", STEADY)
        first.program = (*first.host_of.enter, *WITH_HOSTNAME, first.name, *self.old)
        first._process = RunningNode.launch(first)
        first.program = self.old
        for node in others:
            node.start_soon()
        for node in self.cluster.nodes:
            node.wait_started()
        self.cluster.form(MANAGERS)
        self.enable_autolock()
        self.cluster.eventually(lambda: len(self.steady_tasks()) == 8, "the source's tasks run")

    def steady_tasks(self) -> dict[str, int]:
        """Return the PID, by task ID, of the steady stack's running tasks. The job is excluded, because its tasks exit."""
        tasks = [task for name in ("steady_web", "steady_everywhere") for task in self.cluster[0].running_tasks(name)]
        self._nodes |= {task.id: task.node for task in tasks}
        return {task.id: task.pid for task in tasks}

    def check_untouched(self, before: dict[str, int]) -> None:
        """Assert that the tasks in `before` still run with the same PIDs.

        Tasks of nodes that were marked down are exempt. On a busy machine a daemon can restart so slowly that its tasks are
        rescheduled.
        """
        down = {event.subject for event in self.cluster[0].events() if event.kind == "node.down"}
        staying = {task: pid for task, pid in before.items() if self._nodes[task] not in down}
        assert staying, f"cannot check any task, because every node was marked down: {down}"
        assert staying.items() <= self.steady_tasks().items()

    def check_deploys(self) -> None:
        """Deploy through every manager and read the logs, alternating between the old and the new CLI."""
        for manager in self.managers:
            self._changes += 1
            program = (self.old, STACKD)[self._changes % 2]
            text = workers(str(self._changes), name="changing", replicas=2, update="parallelism: 0, monitor: 1ms")
            run_with(manager, program, "apply", "-f", write_stack_file(manager, text))
            manager.eventually(partial(self._logs_show_release, manager, program), "the logs show the new release")

    def _logs_show_release(self, manager: ClusterNode, program: Sequence[str]) -> bool:
        return f"release {self._changes}" in run_with(manager, program, "service", "logs", "changing_job")


def run_with(node: RunningNode, program: Sequence[str], *arguments: str | Path) -> str:
    """Run a command against the node with the given version of the CLI, and return its output."""
    present, node.program = node.program, program
    try:
        return run(node, *arguments)
    finally:
        node.program = present


def write_stack_file(node: ClusterNode, text: str) -> Path:
    """Write a stack file outside the node's source directory, and return its path."""
    path = node.home / "by-hand.yaml"
    path.write_text(text)
    return path


def test_rolling_cluster_upgrade_keeps_tasks_running_and_manager_states_equal(release: Release) -> None:
    with cluster_of(MANAGERS + 1, started=False) as cluster:
        upgrade = Upgrade(cluster, release)
        upgrade.form_cluster()
        one, two, three, worker = cluster.nodes
        context = one.home / "ann.json"
        run(one, "cluster", "ca", "user", "ann", "--role", "deployer", "--out", context)
        before = upgrade.steady_tasks()
        rolling = [workers(str(number), name="rolling", replicas=6, update="parallelism: 1, monitor: 2s") for number in (1, 2)]
        run(one, "apply", "-f", write_stack_file(one, rolling[0]))
        run(one, "apply", "--detach", "-f", write_stack_file(one, rolling[1]))

        upgrade.restart(two, STACKD)
        upgrade.check_deploys()
        assert upgrade.level() == OLDEST_LEVEL
        upgrade.restart(worker, STACKD)
        upgrade.lead_with(STACKD, one)
        upgrade.check_deploys()
        assert upgrade.level() == OLDEST_LEVEL
        upgrade.check_untouched(before)

        upgrade.restart(three, STACKD)
        cluster.eventually(lambda: upgrade.level() == FEATURE_LEVEL, "the feature level has been raised")
        upgrade.check_deploys()
        upgrade.check_untouched(before)
        cluster.eventually(
            lambda: all(one.services()[name].converged for name in ("rolling_job", "steady_web")), "all converge"
        )
        assert {task.spec_version for task in one.tasks("rolling_job")} == {one.services()["rolling_job"].spec_version}
        for program in (upgrade.old, STACKD):
            assert "steady_web" in one.host_of.run(*program, "service", "ls", "--context", str(context))

        assert three.stop() == 0
        three.program = upgrade.old
        three.start_soon()
        three.wait_started()
        with three.client() as client, pytest.raises(StackdError, match=REFUSAL):
            client.call(UNLOCK, UnlockRequest(key=upgrade.unlock_key))
        assert three.ended() == 1


def test_single_node_upgrade_keeps_tasks_running_and_gitops_sync_working(release: Release) -> None:
    with running_node("process", started=False) as node:
        node.program = release.program
        port = free_port()
        node.write("hello.yaml", web(port, "hello"))
        node.write("work.yaml", workers())
        node.start()
        node.converged("hello_web", "work_job")
        before = {task.id: task.pid for name in ("hello_web", "work_job") for task in node.tasks(name)}

        assert node.stop() == 0
        node.program = STACKD
        node.start()
        node.converged("hello_web", "work_job")
        assert {task.id: task.pid for name in ("hello_web", "work_job") for task in node.tasks(name)} == before
        node.eventually(lambda: http(port) == "hello", "the server answers")
        node.change("hello_web", lambda: node.write("hello.yaml", web(port, "welcome")))
        node.eventually(lambda: http(port) == "welcome", "the new server answers")
        assert "hello_web" in run_with(node, release.program, "service", "ls")

        assert node.stop() == 0
        node.program = release.program
        assert node.launch().wait(WAIT_SECONDS) == 1
        assert REFUSAL in (node.home / "daemon.log").read_text()
        node.program = STACKD
        node.start()
