"""Tests that a stack on a single-node swarm moves to stackd and back with its data."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd, wait_until
from tests.support.hosts.node import RunningNode, running_node
from tests.support.images.rootfs import busybox_archive

pytestmark = pytest.mark.needs("root", "docker")

IMAGE = "busybox:1"
STACK = """\
version: "3.9"
services:
  db:
    image: {image}
    command: [sh, -c, "echo $$HOSTNAME >> /data/starts; trap 'exit 0' TERM; httpd -f -p 80 -h /data & wait"]
    volumes: [data:/data]
    ports: [{{target: 80, published: 8090, mode: host}}]
  agent:
    image: {image}
    command: [sh, -c, "trap 'exit 0' TERM; sleep 1000000 & wait"]
    deploy: {{mode: global}}
    secrets: [{{source: shop_pw, target: password}}]
volumes: {{data: }}
secrets: {{shop_pw: {{external: true}}}}
"""


@pytest.fixture(scope="module")
def engine() -> Iterator[PrivateDockerd]:
    """Start a Docker Engine that is a single-node swarm."""
    with private_dockerd(isolated=True) as engine:
        engine.import_image(IMAGE, busybox_archive())
        engine.docker("swarm", "init", "--advertise-addr", "127.0.0.1", "--listen-addr", "127.0.0.1")
        yield engine


@pytest.fixture
def node(engine: PrivateDockerd) -> Iterator[RunningNode]:
    with running_node("docker", engine) as node:
        yield node


def running(engine: PrivateDockerd, service: str) -> list[str]:
    """Return the IDs of a Swarm service's running containers."""
    found = engine.docker("ps", "--quiet", "--filter", f"label=com.docker.swarm.service.name={service}").split()
    return [one for one in found if one not in engine.docker("ps", "--quiet", "--filter", "label=stackd.task").split()]


def starts(engine: PrivateDockerd, container: str) -> int:
    """Return the number of container starts recorded in the data volume."""
    return len(engine.docker("exec", container, "cat", "/data/starts").split())


def test_swarm_stack_moves_to_stackd_and_back_with_its_data(engine: PrivateDockerd, node: RunningNode, tmp_path: Path) -> None:
    original = tmp_path / "shop.yaml"
    original.write_text(STACK.format(image=IMAGE))
    engine.docker("secret", "create", "shop_pw", "-", data=b"geheim\n\xff")
    engine.docker("stack", "deploy", "--resolve-image=never", "-c", str(original), "shop")
    wait_until(lambda: running(engine, "shop_db") and running(engine, "shop_agent"), 60, "Swarm runs the stack")
    read = ("import", "swarm", "--docker-host", engine.url, "--read-secrets", "--to", tmp_path / "stacks")
    assert node.cli(*read).code == 0
    value = tmp_path / "stacks/shop/secrets/pw"
    assert (value.read_bytes(), value.stat().st_mode & 0o777) == (b"geheim\n\xff", 0o600)
    assert node.cli("secret", "create", "shop_pw", value).code == 0

    planned = node.cli("plan", "-f", tmp_path / "stacks", "--in-place", "-o", "json")
    assert planned.code == 0, planned.err
    assert {(one["service"], one["fate"]) for one in json.loads(planned.out)["in_place"]} == {
        ("shop_db", "replaced"),
        ("shop_agent", "followed"),
    }
    applied = node.cli("apply", "-f", tmp_path / "stacks", "--in-place", "--yes")
    assert applied.code == 0, f"{applied.err}\n{node.report()}"
    assert not running(engine, "shop_db")
    assert not running(engine, "shop_agent")
    (task,) = node.tasks("shop_db")
    wait_until(lambda: starts(engine, f"shop_db.1.{task.id}") == 2, 60, "the new task has the old data")

    released = node.cli("stack", "hand-back", "shop")
    assert released.code == 0, f"{released.err}\n{node.report()}"
    wait_until(lambda: running(engine, "shop_db") and running(engine, "shop_agent"), 60, "Swarm runs the stack again")
    wait_until(lambda: starts(engine, running(engine, "shop_db")[0]) == 3, 60, "Swarm's task has the data of both")
    assert subprocess.run(["docker", "-H", engine.url, "stack", "rm", "shop"], check=False, capture_output=True).returncode == 0
    wait_until(lambda: not running(engine, "shop_db"), 60, "the stack is gone")
