"""A slow restart of a daemon moves no task, whereas a crash still does."""

import time

import pytest

from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.cross_node_load import deploy

pytestmark = [pytest.mark.needs("root", "net"), pytest.mark.long, pytest.mark.timeout(400)]


def test_leader_and_worker_keep_their_tasks_through_a_restart_of_45_seconds():
    with cluster_of(4) as cluster:
        cluster.form(managers=3)
        deploy(cluster[1], "1", "stop-first")
        restarting = [cluster[3], cluster.leader()]
        witness = next(node for node in cluster.nodes if node not in restarting)
        before = {task.id: task.node for task in witness.running_tasks()}
        assert {node.name for node in restarting} <= set(before.values())

        for node in restarting:
            assert node.stop() == 0
        time.sleep(45)
        for node in restarting:
            node.start_soon()
        cluster.until_ready(3)
        assert {task.id: task.node for task in witness.running_tasks()} == before
        assert "node.down" not in witness.cli("events", "-o", "jsonl").out

        cluster[3].kill()
        cluster.eventually(lambda: "node.down" in witness.cli("events", "-o", "jsonl").out, "the crashed node is down", 45)
