"""Upgrade of a node whose stack file has `pids_limit: -1`, which the earlier release stored like no limit at all."""

from __future__ import annotations

import json
from contextlib import nullcontext
from pathlib import Path

import pytest

from stackd.agent.executor.pid_limit import default_process_limit, host_process_limit
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.node import STACKD, running_node
from tests.support.images.archives import busybox_image, docker_archive

APP = {"image": "app:1", "init": True, "command": ["sleep", "999"], "deploy": {"update_config": {"monitor": "100ms"}}}
UNLIMITED = APP | {"pids_limit": -1}


def process_limit(pid):
    groups = dict(line.split(":", 2)[1:] for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines())
    file = Path(f"/sys/fs/cgroup/pids{groups['pids']}" if "pids" in groups else f"/sys/fs/cgroup{groups['']}", "pids.max")
    return file.read_text().strip() if file.exists() else "max"


@pytest.mark.long
@pytest.mark.needs("root", "docker", "git")
@pytest.mark.parametrize("executor", ["process", "docker"])
@pytest.mark.parametrize("release", ["b6e8b90"], indirect=True)
def test_unlimited_pids_reaches_running_and_new_tasks_and_replaces_none(release, executor):
    dockerd = private_dockerd() if executor == "docker" else nullcontext()
    with dockerd as engine, running_node(executor, engine, started=False) as node:

        def write(**services):
            node.write("home.yaml", json.dumps({"x-stackd": {"executor": "container"}, "services": services}))

        def pid(service):
            node.converged(f"home_{service}")
            (task,) = node.tasks(f"home_{service}")
            return task.pid

        def wait_for_limit(service, limit):
            node.eventually(lambda: process_limit(pid(service)) == str(limit), f"{service} may have {limit} processes")

        node.program = release.program
        node.start().load_image(busybox_image(form=docker_archive, name="app:1"))
        write(free=UNLIMITED, plain=APP)
        before = pid("free"), pid("plain")
        node.stop()

        node.program = STACKD
        node.start()
        wait_for_limit("free", host_process_limit())
        wait_for_limit("plain", default_process_limit())

        write(free=UNLIMITED, plain=UNLIMITED, new=UNLIMITED)
        assert process_limit(pid("new")) == str(host_process_limit())
        wait_for_limit("plain", host_process_limit())
        assert (pid("free"), pid("plain")) == before
