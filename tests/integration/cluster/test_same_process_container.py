"""A service on the built-in runtime finds the files of its last run, whatever has ended that."""

from __future__ import annotations

import os
import signal
from pathlib import Path
from typing import Any

import pytest

from tests.support.builders.spec import as_yaml
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.node import NOBODY, RunningNode, alive, running_node
from tests.support.images.archives import docker_archive
from tests.support.images.rootfs import busybox_archive

pytestmark = pytest.mark.needs("root", "net")

SERVER = "test -e server.pid && exit 7; echo 1 > server.pid; echo run >> orders.json; echo runs $$(wc -l < orders.json)"
"""Like Rails, it refuses to start beside a PID file."""


class Shop:
    """The service `shop_web`, which counts its starts in a file outside volumes."""

    def __init__(self, node: RunningNode, *, has_image: bool, **service: Any) -> None:
        self.node = node
        self._service = {
            "image": "shop:1",
            "command": ["sh", "-c", f"{SERVER}; exec sleep 900"],
            "restart": "always",
            "stop_grace_period": "0s",
            "deploy": {"update_config": {"monitor": "100ms"}},
            "x-stackd": {"executor": "container" if has_image else "process"},
            **service,
        }

    def run(self, *arguments: Any) -> str:
        done = self.node.cli(*arguments)
        assert done.code == 0, done.out + done.err
        return done.out

    def apply(self, **changes: Any) -> None:
        file = self.node.home / "shop.yaml"
        file.write_bytes(as_yaml({"name": "shop", "services": {"web": self._service | changes}}))
        self.run("apply", "-f", file)

    def crash(self) -> None:
        self.node.converged("shop_web")
        (task,) = self.node.tasks("shop_web")
        os.kill(task.pid, signal.SIGKILL)

    def expect_runs(self, count: int) -> None:
        self.node.eventually(lambda: f"runs {count}" in self.node.cli("logs", "shop_web").out, f"it has run {count} times")
        self.node.converged("shop_web")

    def remove(self) -> None:
        self.run("stack", "rm", "shop", "--yes")
        self.node.eventually(lambda: not leftovers(self.node), "no container is left")


def load_image(node: RunningNode) -> None:
    node.load_image(docker_archive(busybox_archive(), name="shop:1"))


def leftovers(node: RunningNode) -> list[Path]:
    return [path for folder in ("process/tasks", "process/kept", "agent/layers") for path in (node.data / folder).glob("*")]


@pytest.mark.parametrize(
    ("has_image", "directory"),
    [
        pytest.param(True, "/srv", id="image"),
        pytest.param(False, "/var/tmp", id="host", marks=pytest.mark.long),
        pytest.param(False, "/tmp", id="host-tmp", marks=pytest.mark.long),
    ],
)
def test_files_survive_a_crash_a_reboot_and_a_stop_and_go_with_the_stack(*, has_image: bool, directory: str) -> None:
    with cluster_of(1) as cluster:
        cluster.form(1)
        (node,) = cluster.nodes
        load_image(node)
        shop = Shop(node, has_image=has_image, working_dir=directory)
        shop.apply()
        shop.crash()
        shop.expect_runs(2)
        node.reboot()
        shop.expect_runs(3)
        shop.run("stop", "shop")
        node.reboot()
        cluster.until_ready(1)
        shop.run("start", "shop")
        shop.expect_runs(4)
        assert {task.exit_code for task in node.history("shop_web")}.isdisjoint({7})
        shop.remove()


@pytest.mark.long
@pytest.mark.needs("userns")
@pytest.mark.parametrize("has_image", [True, False], ids=["rootless", "plain"])
def test_files_survive_a_crash_and_a_stop_without_root(*, has_image: bool) -> None:
    with running_node("process", uid=NOBODY) as node:
        load_image(node)
        shop = Shop(node, has_image=has_image)
        shop.apply()
        shop.crash()
        shop.expect_runs(2)
        shop.run("stop", "shop")
        shop.run("start", "shop")
        shop.expect_runs(3)
        shop.remove()


@pytest.mark.long
def test_worker_without_a_leader_restarts_the_same_container() -> None:
    with cluster_of(2) as cluster:
        cluster.form(1)
        manager, worker = cluster.nodes
        load_image(worker)
        shop = Shop(manager, has_image=True)
        shop.apply(deploy={"placement": {"constraints": ["node.role == worker"]}, "update_config": {"monitor": "100ms"}})
        (task,) = manager.running_tasks("shop_web")

        def has_run(count: int) -> bool:
            return f"runs {count}" in worker.cli("logs", "--local", "shop_web").out

        manager.kill()
        assert alive(task.pid)
        os.kill(task.pid, signal.SIGKILL)
        cluster.eventually(lambda: has_run(2), "the crashed task is restarted", 90)
        worker.reboot()
        cluster.eventually(lambda: has_run(3), "the task starts after a reboot", 90)
        manager.start()
        cluster.until_ready(1)
        cluster.eventually(lambda: [task for task in manager.running_tasks("shop_web") if alive(task.pid)], "it is reported")
        shop.crash()
        shop.expect_runs(4)
        shop.run("stack", "rm", "shop", "--yes")
        cluster.eventually(lambda: not leftovers(worker), "no container is left")
