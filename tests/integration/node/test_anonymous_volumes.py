"""An image's VOLUME on both executors: one that a single replica has written stays, and any other follows the image."""

from __future__ import annotations

import os
import re
import signal
import tarfile
from typing import Any

import pytest

from tests.support.builders.spec import as_yaml
from tests.support.hosts.node import CommandResult, RunningNode
from tests.support.images.archives import docker_archive, entry, layer
from tests.support.images.rootfs import busybox_archive

IDLE = "trap 'exit 0' TERM; while :; do sleep 3600 & wait; done"


class Store:
    """A stack with the one service `shop_web`. Its two images each have their own `version` file in their volumes."""

    def __init__(self, node: RunningNode, *volumes: str, image: str = "store", dialect: str = "swarm", **service: Any) -> None:
        self.node = node
        self.image = image
        self.hidden: list[str] = []
        self._dialect = dialect
        self._earlier_volumes: set[str] = set()
        if node.engine is not None:  # the tests share a Docker Engine
            self._earlier_volumes = set(os.listdir(self._volumes_directory()))
        for version in "12":
            folders = (entry(path[1:], kind=tarfile.DIRTYPE) for path in volumes)
            files = layer(*folders, *(entry(f"{path[1:]}/version", version.encode()) for path in volumes))
            declared = {path: {} for path in volumes}
            node.load_image(docker_archive(busybox_archive(), files, name=f"{image}:{version}", Volumes=declared))
        deploy = {"update_config": {"monitor": "100ms"}, "restart_policy": {"delay": "100ms"}}
        self._service = {"image": f"{image}:1", "command": ["sh", "-c", IDLE], "deploy": deploy, **service}
        self.apply()

    def run(self, *arguments: Any) -> str:
        done = self.node.cli(*arguments)
        assert done.code == 0, done.out + done.err
        return done.out

    def apply(self, **changes: Any) -> None:
        done = self._apply(**changes)
        assert done.code == 0, done.out + done.err

    def _apply(self, **changes: Any) -> CommandResult:
        self._service |= changes
        file = self.node.home / "shop.yaml"
        file.write_bytes(as_yaml({"name": "shop", "x-stackd": {"dialect": self._dialect}, "services": {"web": self._service}}))
        return self.node.cli("apply", "--yes", file)

    def upgrade(self) -> None:
        """Deploy the second image. If stackd asks because a kept volume hides its files, accept that."""
        done = self._apply(image=f"{self.image}:2")
        self.hidden = re.findall(r"hides_image: \[([^]]+)", done.err)
        assert done.code == (3 if self.hidden else 0), done.out + done.err
        if self.hidden:
            self.apply(**{"x-stackd": {"volumes": {"hides_image": self.hidden}}})

    def shell(self, script: str) -> str:
        return self.run("exec", "shop_web", "sh", "-c", script).strip()

    def crash(self) -> None:
        (task,) = self.node.tasks("shop_web")
        os.kill(task.pid, signal.SIGKILL)
        self.node.eventually(lambda: [new for new in self.node.tasks("shop_web") if new.id != task.id], "it is replaced")
        self.node.converged("shop_web")

    def volumes(self) -> list[str]:
        return sorted(set(re.findall(r"shop_web\.\d\.\w+", self.run("volume", "ls"))) - self._earlier_volumes)

    def files_of(self, volume: str) -> list[str]:
        return sorted(os.listdir(f"{self._volumes_directory()}/{volume}/_data"))

    def _volumes_directory(self) -> str:
        engine = self.node.engine
        root = self.node.data / "process" if engine is None else engine.docker("info", "-f", "{{.DockerRootDir}}").strip()
        return f"{root}/volumes"


def test_written_volume_stays_while_the_others_follow_the_image(docker_node: RunningNode) -> None:
    check_life_of_volumes(docker_node, "swarm")


@pytest.mark.long
def test_the_same_holds_without_docker(process_node: RunningNode) -> None:
    check_life_of_volumes(process_node, "swarm")


@pytest.mark.long
def test_the_same_holds_under_the_rules_of_compose(node: RunningNode) -> None:
    check_life_of_volumes(node, "compose")


def test_a_cache_starts_and_keeps_its_volume_under_the_rules_of_compose(process_node: RunningNode) -> None:
    """The image's VOLUME is no mount of the file, which would make this Redis a database."""
    store = Store(process_node, "/data", image="redis", dialect="compose")
    assert len(store.volumes()) == 1


def check_life_of_volumes(node: RunningNode, dialect: str) -> None:
    store = Store(node, "/data", "/www", "/tmp", dialect=dialect)
    store.shell("echo tea > /data/orders; echo x > /tmp/scratch; echo 7 > /www/server.pid")
    store.crash()
    store.upgrade()
    assert store.hidden == (["/data"] if dialect == "swarm" else [])
    assert store.shell("cat /data/orders /data/version /www/version /tmp/version") == "tea\n122"
    (volume,) = store.volumes()
    store.run("stack", "rm", "shop")
    node.eventually(lambda: not node.services() and not node.containers(), "its tasks are gone")
    assert store.files_of(volume) == ["orders", "version"]
    store.run("volume", "abandon", volume)
    store.run("volume", "rm", volume)
    node.eventually(lambda: not store.volumes(), "the volume is deleted")
    with pytest.raises(FileNotFoundError):
        store.files_of(volume)


@pytest.mark.long
def test_file_that_is_first_written_at_the_stop_reaches_the_prepared_successor(node: RunningNode) -> None:
    store = Store(node, "/data", command=["sh", "-c", IDLE.replace("exit 0", "echo tea > /data/orders; exit 0")])
    store.upgrade()
    assert store.shell("cat /data/orders") == "tea"


@pytest.mark.long
def test_running_task_still_has_its_volume_once_that_is_kept(node: RunningNode) -> None:
    store = Store(node, "/data")
    store.shell("echo tea > /data/orders")
    node.eventually(store.volumes, "the volume is listed")
    node.stop()
    node.start()
    node.eventually(lambda: node.cli("exec", "shop_web", "true").code == 0, "the agent has connected")
    store.shell("echo milk >> /data/orders")
    store.run("cp", "shop_web:/data/orders", node.home / "orders")
    assert (node.home / "orders").read_text() == "tea\nmilk\n"
    store.apply(deploy={"update_config": {"order": "start-first", "monitor": "100ms"}}, hostname="second")
    assert store.shell("cat /data/orders") == "tea\nmilk"


@pytest.mark.long
@pytest.mark.parametrize(("dialect", "expected"), [("swarm", "2"), ("compose", "1")])
def test_files_from_before_it_was_ready_count_only_under_the_rules_of_compose(node: RunningNode, dialect, expected) -> None:
    command = ["sh", "-c", f"sleep 1; echo code > /www/index.php; httpd -p 8000; {IDLE}"]
    store = Store(node, "/www", dialect=dialect, command=command)
    node.eventually(lambda: store.shell("ls /www; netstat -ltn").count("8000"), "it listens")
    store.upgrade()
    assert store.shell("cat /www/version") == expected


@pytest.mark.long
@pytest.mark.parametrize(("start", "kept"), [("echo 16 > /var/lib/postgresql/data/PG_VERSION", 1), ("true", 0)])
def test_directory_of_a_database_is_data_from_its_start_but_not_for_a_client(docker_node: RunningNode, start, kept) -> None:
    command = ["sh", "-c", f"rm -f /var/lib/postgresql/data/version; {start}; {IDLE}"]
    store = Store(docker_node, "/var/lib/postgresql/data", command=command)
    store.crash()
    assert len(store.volumes()) == kept


@pytest.mark.long
@pytest.mark.parametrize(
    ("image", "service", "expected"),
    [
        ("redis", {}, ""),
        ("redis", {"environment": {"REDIS_ARGS": "--appendonly yes"}}, "tea"),
        ("store", {"deploy": {"replicas": 2, "update_config": {"monitor": "100ms"}}}, ""),
        ("store", {"x-stackd": {"volumes": {"disposable": ["/data"]}}}, ""),
    ],
)
def test_caches_and_replicas_start_empty(docker_node: RunningNode, image, service, expected) -> None:
    store = Store(docker_node, "/data", image=image, **service)
    store.shell("echo tea > /data/dump.rdb")
    store.upgrade()
    assert store.shell("cat /data/dump.rdb 2>/dev/null || true") == expected
    assert len(store.volumes()) == bool(expected)
