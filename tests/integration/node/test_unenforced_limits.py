"""A limit that Docker drops is reported by `apply`, `status` and `doctor`."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.node import running_node
from tests.support.images.rootfs import busybox_archive

MEMORY_CONTROLLER = Path("/sys/fs/cgroup/memory")

pytestmark = [
    pytest.mark.needs("docker", "root", "net"),
    pytest.mark.skipif(not MEMORY_CONTROLLER.is_mount(), reason="only cgroup v1 can hide a controller from one process"),
]

STACK = """
name: shop
x-common: &common
  image: app:1
  command: [sleep, "9999"]
  network_mode: none
  stop_signal: SIGKILL
  deploy: {update_config: {monitor: 10ms}}
services:
  web: {<<: *common, mem_limit: 32M, memswap_limit: 48M, pids_limit: 50}
  worker: {<<: *common, pids_limit: 50, cpu_shares: 512, cpuset: "0"}
"""


def test_only_the_limits_that_docker_has_dropped_are_reported(tmp_path: Path) -> None:
    file = tmp_path / "shop.yaml"
    file.write_text(STACK)
    with private_dockerd() as engine:
        engine.stop()
        engine.wrapper = ("unshare", "--mount", "sh", "-c", 'umount "$0" && exec "$@"', str(MEMORY_CONTROLLER))
        engine.start()
        engine.import_image("app:1", busybox_archive())
        with running_node("docker", engine) as node:
            applied = node.cli("apply", "-f", file, "--resolve-image", "never")
            assert applied.code == 0, applied.err
            (problem,) = (problem for problem in node.status().problems if problem.kind == "limits")
            assert problem.subject == "shop_web"
            assert "(memory, memswap_limit)" in problem.what
            assert problem.what in applied.out + applied.err
            assert "Docker cannot limit memory: tasks run without" in node.cli("doctor").out
