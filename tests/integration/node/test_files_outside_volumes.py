"""Files outside volumes on both executors: the warning, the kept container, and the hint's steps with real programs."""

from __future__ import annotations

import os
import re
import secrets
import shlex
import signal
import subprocess
import tarfile
from pathlib import Path
from typing import Any

import pytest

from stackd.api.views import ProblemView
from tests.support.builders.spec import as_yaml
from tests.support.hosts.node import WAIT_SECONDS, RunningNode
from tests.support.images.applications import gunicorn_image, redis_image
from tests.support.images.archives import docker_archive, entry, layer
from tests.support.images.rootfs import busybox_archive

IDLE = ["sh", "-c", "trap 'exit 0' TERM; while :; do sleep 3600 & wait; done"]

SQLITE = """
import os, sqlite3, sys
database = sqlite3.connect(os.environ["DATABASE"], isolation_level=None)
database.executescript("pragma journal_mode=wal; create table if not exists orders (item)")
print(database.execute(sys.argv[1]).fetchall(), flush=True)
os._exit(0)  # the rows stay in the write-ahead log
"""


class Shop:
    """A stack with the one service `shop_web`, and its owner."""

    def __init__(self, node: RunningNode, **service: Any) -> None:
        self.node = node
        self.volume = f"data-{secrets.token_hex(4)}"  # the tests share a Docker Engine
        self.file = node.home / "shop.yaml"
        deploy = {"update_config": {"monitor": "1s"}, "restart_policy": {"delay": "100ms"}}
        self._service = {"deploy": deploy, "x-stackd": {"executor": "container"}, **service}
        self.apply()

    def run(self, *arguments: str | Path, code: int = 0) -> str:
        done = self.node.cli(*arguments)
        assert done.code == code, done.out + done.err
        return done.out + done.err

    def apply(self, code: int = 0, **changes: Any) -> str:
        self._service |= changes
        self.file.with_name("key").write_text("open sesame")
        objects = {"volumes": {self.volume: {}}, "secrets": {"key": {"file": "./key"}}}
        self.file.write_bytes(as_yaml({"name": "shop", "services": {"web": self._service}, **objects}))
        return self.run("apply", "--yes", self.file, code=code)

    def shell(self, script: str) -> str:
        return self.run("exec", "shop_web", "sh", "-c", script).strip()

    def warnings(self) -> list[ProblemView]:
        return [problem for problem in self.node.status().problems or () if problem.kind == "outside-volumes"]

    def warning(self, containers: int = 1) -> ProblemView:
        def find() -> list[ProblemView]:
            return [problem for problem in self.warnings() if len(set(re.findall(r"layer-\w+", problem.next))) == containers]

        (found,) = self.node.eventually(find, "the warning is shown")
        return found

    def look(self) -> None:
        """Make the node look at the running task, as any change of the key does."""
        self.silence("/unused")

    def silence(self, path: str) -> None:
        self.apply(**{"x-stackd": self._service["x-stackd"] | {"volumes": {"disposable": [path]}}})

    def follow(self, hint: str, **changes: Any) -> None:
        """Take the hint's steps as they are printed."""
        program = f'set -o pipefail; stackd() {{ {shlex.join(self.node.program)} "$@"; }}'
        environment = os.environ | {"STACKD_HOST": self.node.host}
        for command, folder in re.findall(r"\(\d\) (?:run `([^`]+)`|deploy it with a volume at ([^,; ]+))", hint):
            if folder:
                assert "stopped" in self.apply(code=5, volumes=[f"{self.volume}:{folder}"], **changes)
            else:
                subprocess.run(["bash", "-c", f"{program}; {command}"], env=environment, check=True, timeout=2 * WAIT_SECONDS)
        self.node.eventually(lambda: not self.warnings(), "the warning has ended")

    def kept(self) -> list[str]:
        if self.node.engine is None:
            return [path.name for path in self.node.data.glob("process/kept/*")]
        return self.node.engine.docker("ps", "--all", "--quiet", "--filter", "name=stackd-layer-").split()


def a_site(node: RunningNode) -> Shop:
    folders = entry("app", kind=tarfile.DIRTYPE), entry("app/uploads", kind=tarfile.DIRTYPE, uid=33)
    files = layer(*folders, entry("app/main.py", b"pass"), entry("app/uploads/sample.png", b"sample"))
    node.load_image(docker_archive(busybox_archive(), files, name="site:1"))
    return Shop(node, image="site:1", command=IDLE, user="33")


def test_uploads_are_rescued_after_the_release_that_dropped_them(node: RunningNode) -> None:
    shop = a_site(node)
    shop.shell("cd /app/uploads; mkdir 2027; echo paid > 2027/receipt.pdf; rm -f sample.png; mkfifo pipe")
    result = shop.apply(environment={"VERSION": "2"})
    assert result.count("warning[volume.files_outside]") == 1
    assert "/app/uploads" in result
    assert "receipt" not in result
    assert "/app/uploads" in node.cli("plan", shop.file).out
    assert node.status().health == "healthy"
    shop.follow(shop.warning().next)
    assert shop.shell("cd /app/uploads/2027 && touch next && cat receipt.pdf") == "paid"
    assert len(shop.kept()) == 1
    shop.run("stack", "rm", "shop")
    node.eventually(lambda: not shop.kept(), "the container has gone with its stack")


@pytest.mark.long
def test_uploads_of_a_crashed_and_a_running_task_are_merged(node: RunningNode) -> None:
    shop = a_site(node)
    shop.shell("echo one > /app/uploads/first")
    (task,) = node.tasks("shop_web")
    node.kill()
    os.kill(task.pid, signal.SIGKILL)
    node.start()
    shop.warning()
    node.converged("shop_web")
    shop.shell("echo two > /app/uploads/second")
    shop.look()
    shop.follow(shop.warning(containers=2).next)
    assert shop.shell("cd /app/uploads; cat first second") == "one\ntwo"


@pytest.mark.long
def test_kept_container_outlasts_the_daemon_until_its_folder_is_disposable(node: RunningNode) -> None:
    shop = a_site(node)
    shop.shell("echo one > /app/uploads/first")
    shop.run("stop", "shop_web")
    node.eventually(shop.kept, "the container is set aside")
    node.stop()
    node.start()
    shop.run("start", "shop_web")
    shop.run("cp", re.findall(r"layer-\S+", shop.warning().next)[0], node.home / "rescued")
    assert (node.home / "rescued/first").read_text() == "one\n"
    shop.silence("/app/uploads")
    assert not shop.warnings()
    node.eventually(lambda: not shop.kept(), "the container is removed")


@pytest.mark.long
def test_kept_container_holds_no_secret_network_or_volume(docker_node: RunningNode) -> None:
    shop = a_site(docker_node)
    shop.apply(volumes=[f"{shop.volume}:/other"], secrets=["key"])
    engine = docker_node.engine
    container = engine.inspect(docker_node.tasks("shop_web")[0].container_id)
    (secret,) = (Path(mount["Source"]) for mount in container["Mounts"] if mount["Destination"].startswith("/run/secrets"))
    assert secret.exists()
    shop.shell("echo one > /app/uploads/first")
    shop.run("service", "rm", "shop_web")
    docker_node.eventually(shop.kept, "the container is set aside")
    assert "the service is gone" in shop.warning().next
    docker_node.eventually(lambda: not secret.exists(), "the secret's file is deleted")
    docker_node.eventually(lambda: "shop_default" not in engine.docker("network", "ls"), "the network is deleted")
    assert shop.kept()
    shop.run("volume", "abandon", f"shop_{shop.volume}")
    shop.run("volume", "rm", f"shop_{shop.volume}")
    docker_node.eventually(lambda: shop.volume not in shop.run("volume", "ls"), "the volume is deleted")


@pytest.mark.long
def test_files_of_a_task_without_an_image_are_rescued(process_node: RunningNode) -> None:
    root = process_node.data / "process/roots/tree"
    root.mkdir(parents=True)
    subprocess.run(["tar", "-xC", root], input=busybox_archive(), check=True)
    shop = Shop(process_node, image="tree", command=IDLE, **{"x-stackd": {"executor": "process"}})
    shop.shell("mkdir -p /srv/uploads; echo one > /srv/uploads/first")
    shop.run("restart", "shop_web")
    shop.follow(shop.warning().next)
    assert shop.shell("cat /srv/uploads/first") == "one"


@pytest.mark.long
@pytest.mark.needs("applications")
@pytest.mark.parametrize("when", ["before", "after"])
def test_sqlite_beside_the_code_is_rescued_into_a_folder_of_its_own(node: RunningNode, when: str) -> None:
    node.load_image(gunicorn_image())
    shop = Shop(node, image="app:1", environment={"DATABASE": "/app/shop.db"})
    shop.run("exec", "shop_web", "python3", "-c", SQLITE, "insert into orders values ('tea')")
    if when == "after":
        shop.apply(hostname="second")
        assert shop.run("exec", "shop_web", "python3", "-c", SQLITE, "select * from orders") == "[]\n"
    shop.look()
    shop.follow(shop.warning(containers=2 if when == "after" else 1).next, environment={"DATABASE": "/srv/data/shop.db"})
    assert shop.run("exec", "shop_web", "python3", "-c", SQLITE, "select * from orders") == "[('tea',)]\n"


@pytest.mark.long
@pytest.mark.needs("applications")
@pytest.mark.parametrize("when", ["before", "after"])
def test_redis_is_rescued_with_what_it_saves_at_its_stop(node: RunningNode, when: str) -> None:
    node.load_image(redis_image())
    check = {"test": "redis-cli ping", "interval": "1s"}
    shop = Shop(node, image="redis:7", working_dir="/var/lib/redis", healthcheck=check)
    if when == "before":
        shop.shell("redis-cli save; redis-cli set order tea")
        shop.look()
    else:
        shop.shell("redis-cli set order tea")
        assert "a database behind in /var/lib/redis" in shop.apply(hostname="second")
        assert shop.shell("redis-cli get order") == ""
    shop.follow(shop.warning().next)
    assert shop.shell("redis-cli get order") == "tea"
