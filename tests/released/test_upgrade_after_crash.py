"""Upgrade of a node whose daemon was killed during an update, and so has tidied nothing up."""

from __future__ import annotations

import os
import signal

import pytest

from tests.released.releases import Release
from tests.support.builders.stack_files import workers
from tests.support.hosts.node import STACKD, alive, running_node

pytestmark = pytest.mark.needs("root", "net", "git")


def test_new_daemon_finishes_the_update_and_replaces_only_the_task_that_has_died(release: Release) -> None:
    def pids(service: str) -> set[int]:
        return {task.pid for task in node.tasks(service) if task.state == "running"}

    def write_release(version: str) -> None:
        node.write("changing.yaml", workers(version, name="changing", update="parallelism: 1, monitor: 2s"))

    with running_node("process", started=False) as node:
        node.program = release.program
        node.write("steady.yaml", workers(name="steady"))
        write_release("1")
        node.start()
        node.converged("steady_job", "changing_job")
        victim, *survivors = pids("steady_job")
        outdated = pids("changing_job")
        write_release("2")
        updated = node.eventually(lambda: pids("changing_job") - outdated, "the update has begun")
        node.kill()
        assert any(map(alive, outdated)), "the update has ended too soon"
        os.kill(victim, signal.SIGKILL)

        node.program = STACKD
        node.start()
        node.eventually(lambda: len(pids("steady_job") - {victim}) == 3, "the dead task is replaced")
        node.eventually(lambda: not any(map(alive, outdated)), "the update has gone on")
        node.converged("steady_job", "changing_job")
        assert pids("steady_job") > set(survivors)
        assert pids("changing_job") > updated
