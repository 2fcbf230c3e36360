"""The tasks of a host that shuts down leave load balancing on all nodes before they stop."""

from __future__ import annotations

import pytest

from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.cross_node_load import LoadClients, deploy

pytestmark = [pytest.mark.needs("root", "net"), pytest.mark.long]


def test_no_request_fails_while_a_host_stops_its_tasks() -> None:
    with cluster_of(3) as cluster:
        cluster.form(managers=3)
        deploy(cluster[1], "1", "stop-first")
        leaving = cluster.nodes[0]
        clients = LoadClients(cluster)
        try:
            cluster.eventually(lambda: clients.answered() > 50, "the clients are running")
            ended = leaving.cli("service-unit", "stop-tasks", "--data-dir", leaving.data)
            assert ended.code == 0, ended.err
            assert leaving.name not in {task.node for task in cluster.nodes[1].running_tasks()}
            cluster.eventually(lambda: len(cluster.nodes[1].running_tasks("many_web")) == 3, "other nodes take over")
        finally:
            found = clients.end()
        assert all(not faults for _, faults in found), found
        leaving.stop()
        leaving.start()
        cluster.until_ready(3)
        cluster.eventually(lambda: len(leaving.running_tasks("many_client")) == 3, "the global service runs there again")
