"""A service with a local volume restarts only where its data is, unless the user releases the volume."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of

pytestmark = pytest.mark.needs("root", "net")

DATABASE = """
x-stackd: {executor: process}
services:
  pg:
    image: any
    command: ["sh", "-c", "echo row >> /data/table; echo rows=$$(wc -l < /data/table); exec sleep 100000"]
    volumes: [data:/data]
    stop_grace_period: 1s
    deploy:
      update_config: {monitor: 0s}
      placement: {constraints: [node.role == worker]}
volumes: {data: {}}
"""


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with cluster_of(3) as cluster:
        cluster.form(1)
        yield cluster


def volume_node(cluster: Cluster) -> ClusterNode:
    (task,) = cluster.eventually(lambda: cluster[0].running_tasks("db_pg"), "the task is reported as running")
    return cluster.named(task.node)


def rows(cluster: Cluster) -> str:
    return cluster[0].cli("service", "logs", "db_pg").out


def test_task_waits_for_the_down_node_that_has_its_volume_until_a_user_gives_up_the_data(cluster: Cluster) -> None:
    manager = cluster[0]
    (manager.home / "db.yaml").write_text(DATABASE)
    done = manager.cli("apply", "-f", manager.home / "db.yaml")
    assert done.code == 0, f"{done.err}\n{cluster.report()}"
    home = volume_node(cluster)
    assert home.name in manager.cli("volume", "ls").out
    home.clear()  # simulates a power failure
    manager.eventually(
        lambda: "which is down" in manager.cli("service", "ps", "db_pg", "-o", "json").out,
        "the pending task names its down node",
    )
    page = manager.cli("service", "ps", "db_pg", "-o", "json").out
    assert f"volume db_data is on {home.name}, which is down" in page
    home.start()
    manager.eventually(lambda: "rows=2" in rows(cluster), "the task restarts with its data")
    assert volume_node(cluster) is home

    home.clear()
    manager.eventually(
        lambda: "which is down" in manager.cli("service", "ps", "db_pg", "-o", "json").out, "the task waits again"
    )
    assert manager.cli("volume", "abandon", "db_data").code == 0
    manager.eventually(lambda: manager.running_tasks("db_pg"), "the task runs on the other node with an empty volume")
    other = volume_node(cluster)
    assert other is not home
    home.start()
    manager.eventually(lambda: manager.nodes()[home.name].state == "ready", "the node is back")
    states = {one["node"]: one["state"] for one in manager.cli("volume", "ls", "-o", "json").json()["items"]}
    assert states == {home.name: "stale", other.name: "current"}
    assert manager.cli("volume", "rm", "db_data", "--node", other.name).code != 0, (
        "the volume of a running service must not be removed"
    )
    assert manager.cli("volume", "rm", "db_data", "--node", home.name).code == 0
    manager.eventually(lambda: home.name not in manager.cli("volume", "ls").out, "the old copy is deleted")
    assert not list(home.data.glob("process/volumes/db_data*"))
