"""Files outside volumes on both executors: the copy into a new volume, the hold, the kept container, and the hint's steps."""

from __future__ import annotations

import json
import os
import re
import secrets
import shlex
import signal
import subprocess
import tarfile
import time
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
        self.declared: dict[str, Any] = {self.volume: {}}
        self.file = node.home / "shop.yaml"
        deploy = {"update_config": {"monitor": "1s"}, "restart_policy": {"delay": "100ms"}}
        self._service = {"deploy": deploy, "x-stackd": {"executor": "container"}, **service}
        self.apply()

    def run(self, *arguments: str | Path, code: int = 0) -> str:
        done = self.node.cli(*arguments)
        assert done.code == code, done.out + done.err
        return done.out + done.err

    def apply(self, *options: str, code: int = 0, **changes: Any) -> str:
        self._service |= changes
        self.file.with_name("key").write_text("open sesame")
        objects = {"volumes": self.declared, "secrets": {"key": {"file": "./key"}}}
        self.file.write_bytes(as_yaml({"name": "shop", "services": {"web": self._service}, **objects}))
        return self.run("apply", "--yes", *options, self.file, code=code)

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
    folders = entry("app", kind=tarfile.DIRTYPE), entry("app/files", kind=tarfile.DIRTYPE, uid=33)
    files = layer(*folders, entry("app/main.py", b"pass"), entry("app/files/sample.png", b"sample"))
    node.load_image(docker_archive(busybox_archive(), files, name="site:1"))
    return Shop(node, image="site:1", command=IDLE, user="33")


def test_files_are_rescued_after_the_release_that_dropped_them(node: RunningNode) -> None:
    shop = a_site(node)
    shop.shell("cd /app/files; mkdir 2027; echo paid > 2027/receipt.pdf; rm -f sample.png; mkfifo pipe")
    result = shop.apply(environment={"VERSION": "2"})
    assert result.count("warning[volume.files_outside]") == 1
    assert "/app/files" in result
    assert "receipt" not in result
    assert "/app/files" in node.cli("plan", shop.file).out
    assert node.status().health == "healthy"
    shop.follow(shop.warning().next)
    assert shop.shell("cd /app/files/2027 && touch next && cat receipt.pdf") == "paid"
    assert len(shop.kept()) == 1
    shop.run("stack", "rm", "shop")
    node.eventually(lambda: not shop.kept(), "the container has gone with its stack")


@pytest.mark.long
def test_files_of_a_crashed_and_a_running_task_are_merged(node: RunningNode) -> None:
    shop = a_site(node)
    shop.shell("echo one > /app/files/first")
    (task,) = node.tasks("shop_web")
    node.kill()
    os.kill(task.pid, signal.SIGKILL)
    node.start()
    shop.warning()
    node.converged("shop_web")
    shop.shell("echo two > /app/files/second")
    shop.look()
    shop.follow(shop.warning(containers=2).next)
    assert shop.shell("cd /app/files; cat first second") == "one\ntwo"


@pytest.mark.long
def test_kept_container_outlasts_the_daemon_until_its_folder_is_disposable(node: RunningNode) -> None:
    shop = a_site(node)
    shop.shell("echo one > /app/files/first")
    shop.run("stop", "shop_web")
    node.eventually(shop.kept, "the container is set aside")
    node.stop()
    node.start()
    shop.run("start", "shop_web")
    shop.run("cp", re.findall(r"layer-\S+", shop.warning().next)[0], node.home / "rescued")
    assert (node.home / "rescued/first").read_text() == "one\n"
    shop.silence("/app/files")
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
    shop.shell("echo one > /app/files/first")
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
    shop.shell("mkdir -p /srv/files; echo one > /srv/files/first")
    shop.run("restart", "shop_web")
    shop.follow(shop.warning().next)
    assert shop.shell("cat /srv/files/first") == "one"


def a_shop(node: RunningNode) -> Shop:
    """Run a program whose server refuses to start beside a PID file, and give it a database and an upload."""
    folders = entry("app", kind=tarfile.DIRTYPE, uid=33), entry("app/uploads", kind=tarfile.DIRTYPE, uid=33)
    for version in "12":
        files = layer(*folders, entry("app/main.py", version.encode()))
        node.load_image(docker_archive(busybox_archive(), files, name=f"shop:{version}"))
    start = "for file in /app/server.pid /app/uploads/worker.pid; do [ -e $$file ] && exit 1; echo 1 > $$file; done"
    shop = Shop(node, image="shop:1", command=[*IDLE[:2], f"{start}; {IDLE[2]}"], user="33")
    shop.shell(r"cd /app; printf 'SQLite format 3\000' > shop.db; echo tea > shop.db-wal; echo paid > uploads/receipt")
    return shop


def crash(node: RunningNode) -> None:
    (task,) = node.tasks("shop_web")
    os.kill(task.pid, signal.SIGKILL)
    node.eventually(lambda: [new for new in node.tasks("shop_web") if new.id != task.id], "the task is replaced")
    node.converged("shop_web")


def test_database_and_uploads_survive_crashes_and_hold_a_release_until_they_have_volumes(docker_node: RunningNode) -> None:
    check_life_of_data(docker_node)


@pytest.mark.long
def test_database_and_uploads_survive_without_docker_too(process_node: RunningNode) -> None:
    check_life_of_data(process_node)


def check_life_of_data(node: RunningNode) -> None:
    shop = a_shop(node)
    crash(node)
    crash(node)
    assert shop.shell("cd /app; touch uploads/receipt shop.db; cat shop.db-wal uploads/receipt") == "tea\npaid"
    held = shop.apply(code=3, image="shop:2")
    assert held.count("error[volume.files_dropped]") == 2
    shop.apply(volumes=[f"{shop.volume}:/app/uploads", f"{node.home}:/srv/data"], command=IDLE)
    assert shop.shell("cat /app/main.py /app/uploads/receipt") == "2paid"
    assert (node.home / "shop.db-wal").read_text() == "tea\n"
    node.eventually(lambda: not shop.warnings(), "the warning has ended")


@pytest.mark.long
def test_data_stays_in_its_container_and_neither_a_rollback_nor_a_disposable_folder_is_held(node: RunningNode) -> None:
    shop = a_shop(node)
    shop.run("restart", "shop_web")
    assert shop.shell("cd /app; cat shop.db-wal uploads/receipt") == "tea\npaid"
    shop.apply(image="shop:2", **{"x-stackd": {"volumes": {"disposable": ["/app/shop.db", "/app/uploads"]}}})
    assert shop.shell("ls /app/uploads") == "worker.pid"
    shop.apply(**{"x-stackd": {}})
    shop.shell("echo paid > /app/uploads/receipt")
    node.eventually(lambda: any("survives a restart" in problem.why for problem in shop.warnings()), "the upload is noticed")
    shop.run("rollback", "--yes", "--to", "1", "shop")
    assert shop.shell("cat /app/main.py") == "1"


def waiting_error(node: RunningNode) -> str:
    def find() -> list[str]:
        return [line for line in node.cli("ps", "shop_web", "--json").out.splitlines() if "have different data" in line]

    (line,) = node.eventually(find, "the new task waits")
    return json.loads(f"{{{line.rstrip(',')}}}")["error"]


@pytest.mark.long
@pytest.mark.parametrize("choice", ["container", "folder"])
def test_task_waits_until_the_user_has_chosen_between_two_databases(node: RunningNode, choice: str) -> None:
    shop = a_shop(node)
    (store := node.home / "store").mkdir()
    (store / "shop.db").write_text("older")
    shop.apply("--detach", volumes=[f"{shop.volume}:/app/uploads", f"{store}:/srv/data"], command=IDLE)
    path, command = re.search(r"list (\S+) in .* run `([^`]+)`", waiting_error(node)).groups()
    assert (store / "shop.db").read_text() == "older"
    shop.shell("echo cake >> /app/shop.db-wal")  # the old task still serves
    if choice == "container":
        subprocess.run(["bash", "-c", command], check=True)
    else:
        shop.silence(path)
    node.converged("shop_web")
    assert shop.shell("head -c 6 /srv/data/shop.db") == ("SQLite" if choice == "container" else "older")
    assert choice == "folder" or (store / "shop.db-wal").read_text() == "tea\ncake\n"


@pytest.mark.long
@pytest.mark.parametrize("kind", ["volume", "folder"])
def test_copy_outlasts_a_killed_daemon_and_a_failed_release(node: RunningNode, kind: str) -> None:
    shop = a_shop(node)
    size = 200 << 20
    shop.shell(f"head -c {size} /dev/zero >> /app/shop.db")
    (node.home / "store").mkdir()
    store = str(node.home / "store") if kind == "folder" else f"{shop.volume}-db"
    volumes = [f"{shop.volume}:/app/uploads", f"{store}:/srv/data"]
    shop.declared[f"{shop.volume}-db"] = {}
    shop.apply("--detach", volumes=volumes, command=["sh", "-c", "exit 1"])
    deadline = time.monotonic() + WAIT_SECONDS
    while not any(node.data.glob("agent/copies/*.copy")):  # `eventually` pauses for longer than the copy takes
        assert time.monotonic() < deadline
        time.sleep(0.005)
    node.kill()
    node.start()
    node.eventually(lambda: "exit" in node.cli("ps", "shop_web", "--all").out, "the release has failed")
    node.cli("rollback", "--yes", "--to", "1", "shop")  # it may have been reverted
    node.converged("shop_web")
    shop.shell("cd /app; echo cake >> shop.db-wal; mv uploads/receipt uploads/invoice")
    shop.apply(command=IDLE)
    found = shop.shell("cd /srv/data; touch new; wc -c < shop.db; cat shop.db-wal; ls /app/uploads")
    assert found.split() == [str(size + 16), "tea", "cake", "invoice"]
    shop.shell("rm /app/uploads/invoice")
    crash(node)
    assert shop.shell("ls /app/uploads") == ""


@pytest.mark.long
def test_copy_reaches_a_volume_that_docker_mounts_only_on_demand(docker_node: RunningNode) -> None:
    shop = a_shop(docker_node)
    (store := docker_node.home / "store").mkdir()
    shop.declared[f"{shop.volume}-db"] = {"driver_opts": {"type": "none", "o": "bind", "device": str(store)}}
    shop.apply(volumes=[f"{shop.volume}:/app/uploads", f"{shop.volume}-db:/srv/data"], command=IDLE)
    assert sorted(os.listdir(store)) == ["shop.db", "shop.db-wal"]


@pytest.mark.long
@pytest.mark.needs("applications")
def test_sqlite_beside_the_code_moves_into_a_volume_with_its_log(node: RunningNode) -> None:
    node.load_image(gunicorn_image())
    shop = Shop(node, image="app:1", environment={"DATABASE": "/app/shop.db"})
    shop.run("exec", "shop_web", "python3", "-c", SQLITE, "insert into orders values ('tea')")
    shop.apply(volumes=[f"{shop.volume}:/srv/data"], environment={"DATABASE": "/srv/data/shop.db"})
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
