"""Tests of `apply --in-place` and `release` with Compose containers: matching ones are adopted, and others are replaced."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from stackd.agent.layers.looks import SETTLING_TIME
from stackd.base.time import SECOND
from tests.support.builders.spec import as_yaml
from tests.support.clients.steady_requests import Requests
from tests.support.hosts.compose_project import ComposeProject
from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd
from tests.support.hosts.node import RunningNode, free_port, http, running_node
from tests.support.images.rootfs import busybox_archive

pytestmark = pytest.mark.needs("root", "docker")

IMAGE = "busybox:1"
SERVE = ("sh", "-c", "trap 'exit 0' TERM; echo hello > /index.html; httpd -f -p 80 -h / & wait")
SLEEP = ("sh", "-c", "trap 'exit 0' TERM; sleep 1000000 & wait")
STACK = """\
services:
  web:
    image: {image}
    command: [sh, -c, "trap 'exit 0' TERM; echo hello > /index.html; httpd -f -p 80 -h / & wait"]
    ports: ["{port}:80"]
  db:
    image: {image}
    command: [sh, -c, "trap 'exit 0' TERM; sleep 1000000 & wait"]
    environment: {{ROOM: new}}
    volumes: [data:/data]
volumes: {{data: }}
"""


@pytest.fixture(scope="module")
def engine() -> Iterator[PrivateDockerd]:
    with private_dockerd() as engine:
        engine.import_image(IMAGE, busybox_archive())
        yield engine


@pytest.fixture
def node(engine: PrivateDockerd) -> Iterator[RunningNode]:
    with running_node("docker", engine) as node:
        yield node


@pytest.fixture
def port() -> int:
    return free_port()


@pytest.fixture
def project(engine: PrivateDockerd, tmp_path: Path, port: int) -> Iterator[ComposeProject]:
    """Start a Compose project in which `web` matches the stack file and `db` lacks a variable."""
    project = ComposeProject(engine, tmp_path)
    project.run("web", IMAGE, *SERVE, options=("-p", f"{port}:80"))
    project.run("db", IMAGE, *SLEEP, options=("-v", "shop_data:/data"))
    yield project
    project.down()


@pytest.fixture
def file(tmp_path: Path, port: int) -> Path:
    path = tmp_path / "shop" / "stack.yaml"
    path.parent.mkdir()
    path.write_text(STACK.format(image=IMAGE, port=port))
    return path


def pid(engine: PrivateDockerd, name: str) -> int:
    """Return the PID of a container's main process, or 0 if it is not running."""
    return int(engine.inspect(name)["State"]["Pid"])


def test_running_compose_containers_are_taken_over_as_tasks_and_handed_back_without_a_restart(
    engine: PrivateDockerd, node: RunningNode, project: ComposeProject, file: Path, port: int
) -> None:
    web, db = pid(engine, "shop-web-1"), pid(engine, "shop-db-1")
    planned = node.cli("plan", "-f", file, "--in-place")
    assert planned.code == 0, planned.err
    assert "= shop_web.1  takes over shop-web-1" in planned.out
    assert "! shop_db.1   replaces shop-db-1, which is stopped first: environment.ROOM differ" in planned.out
    assert (pid(engine, "shop-web-1"), pid(engine, "shop-db-1")) == (web, db)

    with Requests(port) as requests:
        asked = node.cli("apply", "-f", file, "--in-place")
        assert (asked.code, "stops and replaces shop-db-1" in asked.err) == (3, True)
        applied = node.cli("apply", "-f", file, "--in-place", "--yes")
        assert applied.code == 0, f"{applied.err}\n{node.report()}"
        (task,) = node.tasks("shop_web")
        assert pid(engine, f"shop_web.1.{task.id}") == web
        assert pid(engine, "shop-db-1") == 0

        node.kill()
        node.start()
        node.converged("shop_web", "shop_db")
        assert [one.id for one in node.tasks("shop_web")] == [task.id]
        assert node.cli("plan", "-f", file, "--exit-code").code == 0

        released = node.cli("stack", "hand-back", "shop")
        assert released.code == 0, f"{released.err}\n{node.report()}"
        assert pid(engine, "shop-web-1") == web
    assert requests.failed == []
    assert requests.answered > 10
    assert pid(engine, "shop-db-1") > 0
    assert engine.inspect("shop-web-1")["HostConfig"]["RestartPolicy"]["Name"] == "unless-stopped"
    assert list(engine.inspect("shop-web-1")["NetworkSettings"]["Networks"]) == ["shop_default"]
    assert node.containers() == []


def test_container_taken_over_from_compose_is_restarted_updated_and_removed_like_any_task(
    engine: PrivateDockerd, node: RunningNode, project: ComposeProject, file: Path
) -> None:
    assert node.cli("apply", "-f", file, "--in-place", "--yes").code == 0
    (first,) = node.tasks("shop_web")
    engine.docker("kill", f"shop_web.1.{first.id}")
    node.eventually(lambda: [one.id for one in node.tasks("shop_web")] not in ([], [first.id]), "another task")
    node.converged("shop_web")
    file.write_text(file.read_text().replace("hello", "goodbye"))
    assert node.cli("apply", "-f", file).code == 0
    assert node.cli("stack", "rm", "shop").code == 0
    node.eventually(lambda: not node.containers(), "no containers")


@pytest.mark.long
def test_container_from_compose_survives_crashes_and_can_still_be_handed_back(
    engine: PrivateDockerd, node: RunningNode, project: ComposeProject, file: Path, port: int
) -> None:
    container = engine.inspect("shop-web-1")["Id"]
    engine.docker("exec", container, "sh", "-c", "echo paid > /orders")
    file.write_text(file.read_text().replace("    ports:", "    restart: unless-stopped\n    ports:"))
    assert node.cli("apply", "-f", file, "--in-place", "--yes").code == 0
    for _ in range(2):
        (crashed,) = node.tasks("shop_web")
        engine.docker("kill", container)
        node.eventually(lambda crashed=crashed: [one for one in node.tasks("shop_web") if one.id != crashed.id], "another task")
        node.converged("shop_web")
        node.kill()
        node.start()
    assert [task.container_id for task in node.tasks("shop_web")] == [container]
    assert "hello" in http(port)
    before = pid(engine, container)
    released = node.cli("stack", "hand-back", "shop")
    assert released.code == 0, f"{released.err}\n{node.report()}"
    node.eventually(lambda: not list(node.data.glob("agent/layers/*")), "the node has let go of the container")
    assert pid(engine, "shop-web-1") == before
    assert engine.inspect("shop-web-1")["HostConfig"]["RestartPolicy"]["Name"] == "unless-stopped"
    assert engine.docker("exec", container, "cat", "/orders").strip() == "paid"


@pytest.mark.parametrize("is_container_kept", [False, pytest.param(True, marks=pytest.mark.long)])
def test_anonymous_volume_that_was_taken_over_outlasts_its_stack(
    engine: PrivateDockerd, node: RunningNode, project: ComposeProject, file: Path, is_container_kept: bool
) -> None:
    container = project.run("cache", IMAGE, *SLEEP, options=("-v", "/data"))
    (volume,) = engine.inspect(container)["Mounts"]
    engine.docker("exec", container, "sh", "-c", "echo paid > /data/orders")
    service = {"image": IMAGE, "command": list(SLEEP), "volumes": ["old:/data"]}
    file.write_bytes(as_yaml({"services": {"cache": service}, "volumes": {"old": {"external": True, "name": volume["Name"]}}}))
    assert node.cli("apply", "-f", file, "--in-place", "--yes").code == 0
    assert node.tasks("shop_cache")[0].container_id == container
    if is_container_kept:
        time.sleep(SETTLING_TIME / SECOND)  # earlier files count as the program's own
        engine.docker("exec", container, "sh", "-c", "mkdir -p /app/uploads; echo one > /app/uploads/first")
        assert node.cli("service", "rm", "shop_cache").code == 0
        node.eventually(lambda: engine.inspect(container)["Name"].startswith("/stackd-layer-"), "the container is set aside")
    assert node.cli("stack", "rm", "shop").code == 0
    node.eventually(lambda: container not in engine.docker("ps", "--all", "--quiet", "--no-trunc"), "the container is removed")
    assert Path(volume["Source"], "orders").read_text() == "paid\n"


def test_apply_takes_over_no_running_containers_without_the_in_place_option(
    engine: PrivateDockerd, node: RunningNode, project: ComposeProject, file: Path
) -> None:
    file.write_text(file.read_text().replace("ports:", "x-ports:"))
    before = pid(engine, "shop-web-1")
    assert node.cli("apply", "-f", file).code == 0
    assert pid(engine, "shop-web-1") == before
    assert node.cli("stack", "hand-back", "shop").code == 1
    assert len(node.tasks("shop_web")) == 1


@pytest.mark.long
def test_container_with_a_volume_passes_its_host_name_on_to_the_next_release(
    engine: PrivateDockerd, node: RunningNode, project: ComposeProject, file: Path
) -> None:
    name = engine.inspect("shop-db-1")["Config"]["Hostname"]
    changed = file.read_text()
    file.write_text(changed.replace("    environment: {ROOM: new}\n", ""))
    assert "takes over shop-db-1" in node.cli("plan", "-f", file, "--in-place").out
    assert node.cli("apply", "-f", file, "--in-place", "--yes").code == 0
    file.write_text(changed)
    assert node.cli("apply", "-f", file).code == 0
    assert node.cli("exec", "shop_db", "sh", "-c", "echo $ROOM; hostname").out.split() == ["new", name]
