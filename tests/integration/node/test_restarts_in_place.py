"""A crash, a restart, and stop and start keep a service's container, on both executors."""

from __future__ import annotations

import os
import signal
from typing import Any

import pytest

from tests.support.builders.spec import as_yaml
from tests.support.hosts.node import RunningNode
from tests.support.images.archives import docker_archive
from tests.support.images.rootfs import busybox_archive

PROGRAM = """
[ -e /app/server.pid ] && exit 1
[ -e /tmp/.X99-lock ] && exit 1
mkdir -p /app/data /tmp; echo run >> /tmp/runs; echo start $$(wc -l < /tmp/runs); echo 1 > /app/server.pid
trap 'exit 0' TERM; while :; do sleep 3600 & wait; done
"""
"""Refuses to start beside its PID file or a lock, and counts its starts in a file that no scan reports."""

CHECK = {"test": "test -e /app/server.pid", "interval": "1s"}
DATABASE = r"printf 'SQLite format 3\000' > /app/data/shop.db"


class Shop:
    """The service `shop_web`, as a Compose file with `restart: always` has it."""

    def __init__(self, node: RunningNode, **settings: Any) -> None:
        self.node = node
        node.load_image(docker_archive(busybox_archive(), name="counter:1"))
        service = {
            "image": "counter:1",
            "command": ["sh", "-c", PROGRAM],
            "restart": "always",
            "secrets": ["key"],
            "deploy": {"update_config": {"monitor": "1s"}},
            "x-stackd": {"executor": "container"},
        }
        file = node.home / "shop.yaml"
        file.with_name("key").write_text("sesame")
        file.write_bytes(
            as_yaml({"name": "shop", "services": {"web": service | settings}, "secrets": {"key": {"file": "key"}}})
        )
        self.run("apply", "--yes", str(file))

    def run(self, *arguments: str) -> str:
        done = self.node.cli(*arguments)
        assert done.code == 0, done.out + done.err + self.node.report()
        return done.out.strip()

    def shell(self, script: str) -> str:
        return self.run("exec", "shop_web", "sh", "-c", script)

    def wait_for_start(self, number: int) -> None:
        """Wait until the program runs for this time in its container."""
        probe = ("exec", "shop_web", "sh", "-c", "[ -e /app/server.pid ] && wc -l < /tmp/runs")
        self.node.eventually(lambda: self.node.cli(*probe).out.strip() == str(number), f"start {number}", 90)

    def crash(self) -> None:
        self.node.converged("shop_web")
        (task,) = self.node.tasks("shop_web")
        os.kill(task.pid, signal.SIGKILL)
        self.node.eventually(lambda: [new for new in self.node.tasks("shop_web") if new.id != task.id], "the task is replaced")

    def remove(self) -> None:
        self.run("stack", "rm", "shop")
        self.node.eventually(lambda: not self.leftovers(), "nothing is left")

    def leftovers(self) -> list[object]:
        folders = ("agent/layers", "process/kept", "docker/handovers", "docker/tasks", "docker/configs")
        return [*self.node.containers(), *(path for folder in folders for path in self.node.data.glob(f"{folder}/*"))]


def test_crash_keeps_the_container_without_its_pid_file(docker_node: RunningNode) -> None:
    shop = Shop(docker_node)
    shop.crash()
    shop.wait_for_start(2)
    assert len(docker_node.containers()) == 1
    shop.remove()


@pytest.mark.long
def test_container_outlasts_crashes_restarts_and_a_stop_across_daemons(node: RunningNode) -> None:
    shop = Shop(node, healthcheck=CHECK)
    shop.crash()
    shop.wait_for_start(2)
    shop.run("stop", "shop_web")
    node.eventually(lambda: not [task for task in node.history("shop_web") if task.state == "running"], "it has stopped")
    node.kill()
    node.start()
    shop.run("start", "shop_web")
    shop.wait_for_start(3)
    shop.shell(DATABASE)
    shop.run("restart", "shop_web")
    shop.wait_for_start(4)
    assert shop.shell("cat /run/secrets/key") == "sesame"
    assert [line.split()[-1] for line in shop.run("logs", "shop_web").splitlines()] == ["1", "2", "3", "4"]
    shop.remove()


@pytest.mark.long
@pytest.mark.parametrize("has_data", [False, True])
def test_lock_in_tmp_keeps_no_service_down(node: RunningNode, has_data: bool) -> None:
    shop = Shop(node, healthcheck=CHECK)
    container = shop.shell("hostname")
    if has_data:
        shop.shell(DATABASE)
    shop.shell("touch /tmp/.X99-lock")
    shop.crash()
    shop.wait_for_start(1)
    assert shop.shell("ls /app/data") == ("shop.db" if has_data else "")
    assert (shop.shell("hostname") == container) == has_data
    shop.remove()


@pytest.mark.long
def test_pid_file_in_a_volume_stays(node: RunningNode) -> None:
    folder = node.home / "host"
    folder.mkdir()
    shop = Shop(node, volumes=[f"{folder}:/srv/host"])
    shop.shell("echo 1 > /srv/host/other.pid")
    shop.crash()
    shop.wait_for_start(2)
    assert (folder / "other.pid").exists()


@pytest.mark.long
def test_task_says_that_a_user_has_removed_its_container(docker_node: RunningNode) -> None:
    shop = Shop(docker_node)
    docker_node.engine.docker("rm", "--force", *docker_node.containers())
    docker_node.eventually(
        lambda: "no longer exists" in " ".join(one.message for one in docker_node.tasks("shop_web")), "a note"
    )
    shop.wait_for_start(1)
    shop.remove()
