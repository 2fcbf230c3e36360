"""A service with a database in its container waits for that container's node, until a user gives the data up."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator

import pytest

from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of
from tests.support.images.archives import docker_archive
from tests.support.images.rootfs import busybox_archive

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net", "busybox"), pytest.mark.timeout(600)]

SHOP = """
services:
  web:
    image: shop:1
    command: ["sh", "-c", "trap 'exit 0' TERM; mkdir -p /data; while :; do sleep 3600 & wait; done"]
    healthcheck: {test: [CMD, test, -d, /data], interval: 1s}
    deploy:
      update_config: {monitor: 1s}
      placement: {constraints: [node.role == worker]}
"""


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with cluster_of(3) as cluster:
        cluster.form(1)
        yield cluster


def run(manager: ClusterNode, *arguments: str) -> str:
    done = manager.cli(*arguments)
    assert done.code == 0, done.out + done.err
    return done.out + done.err


def shell(manager: ClusterNode, script: str) -> str:
    manager.eventually(lambda: manager.running_tasks("shop_web"), "the task runs")
    return run(manager, "exec", "shop_web", "sh", "-c", script)


def wait_until_said(manager: ClusterNode, words: str) -> str:
    manager.eventually(lambda: words in " ".join(manager.cli("status").out.split()), f"status says: {words}")
    return " ".join(manager.cli("status").out.split())


def test_service_keeps_its_database_through_a_drain_and_an_outage_until_it_is_abandoned(cluster: Cluster) -> None:
    manager = cluster[0]
    archive = manager.home / "shop.tar"
    archive.write_bytes(docker_archive(busybox_archive(), name="shop:1"))
    run(manager, "image", "push", "--file", str(archive))
    (manager.home / "shop.yaml").write_text(SHOP)
    run(manager, "apply", "-f", str(manager.home / "shop.yaml"))
    shell(manager, r"printf 'SQLite format 3\000order-4711' > /data/shop.db")
    (task,) = manager.running_tasks("shop_web")
    home = cluster.named(task.node)
    wait_until_said(manager, f"the service waits if {home.name} is drained or lost")

    said = run(manager, "node", "update", "--availability", "drain", "--yes", home.name)
    assert "the database /data/shop.db" in said
    wait_until_said(manager, f"is on {home.name}, which is being drained")
    run(manager, "node", "update", "--availability", "active", home.name)
    assert "order-4711" in shell(manager, "cat /data/shop.db")

    home.power_off()
    wait_until_said(manager, f"is on {home.name}, which is down")
    home.start()
    assert "order-4711" in shell(manager, "cat /data/shop.db")

    home.power_off()
    status = wait_until_said(manager, f"is on {home.name}, which is down")
    (hint,) = set(re.findall(r"`stackd (volume abandon [^`]+)`", status))
    run(manager, *shlex.split(hint))
    assert not shell(manager, "ls /data")
    home.start()
    wait_until_said(manager, "shop_web has left a database behind in /data")
