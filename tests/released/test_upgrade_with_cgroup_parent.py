"""Upgrade of a Docker node whose stack file has `cgroup_parent`, which the earlier release ignored."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.builders.docker import IMAGE
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.node import STACKD, running_node
from tests.support.images.rootfs import busybox_archive

APP = f"image: '{IMAGE}', command: [sleep, '1000'], stop_grace_period: 1s, deploy: {{update_config: {{monitor: 100ms}}}}"


@pytest.mark.long
@pytest.mark.needs("root", "docker", "git")
@pytest.mark.parametrize("release", ["2133f70"], indirect=True)
def test_task_moves_to_its_cgroup_parent_when_that_is_confirmed_and_not_at_the_upgrade(release):
    with private_dockerd() as engine, running_node("docker", engine, started=False) as node:
        parent = f"/{engine.group}/batch"

        def write(confirm):
            node.write("home.yaml", f"services: {{app: {{{APP}, cgroup_parent: {parent}, x-stackd: {{confirm: {confirm}}}}}}}")

        def cgroups():
            (container,) = engine.docker("ps", "-q").split()
            return Path(f"/proc/{engine.inspect(container)['State']['Pid']}/cgroup").read_text()

        engine.import_image(IMAGE, busybox_archive())
        node.program = release.program
        write("[]")
        node.start().converged("home_app")
        before = cgroups()
        assert parent not in before
        node.stop()

        node.program = STACKD
        assert node.start().cli("sync").code == 0
        node.converged("home_app")
        assert cgroups() == before

        node.change("home_app", lambda: write("[cgroup_parent]"))
        assert f"{parent}/" in cgroups()
