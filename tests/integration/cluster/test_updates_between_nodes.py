"""No request fails while tasks are replaced across a cluster with both process and Docker executors."""

from __future__ import annotations

import time

import pytest

from tests.support.hosts.cross_node_load import LoadClients, deploy, drain, lose_leader, mixed_cluster

pytestmark = pytest.mark.needs("root", "net", "docker")


def test_no_request_fails_while_tasks_are_replaced_on_all_nodes() -> None:
    """Cover an update, a node drain, and a leader restart during a second update."""
    with mixed_cluster() as cluster:
        deploy(cluster[1], "1", "stop-first")
        asked = LoadClients(cluster)
        try:
            deploy(cluster[1], "2", "start-first")
            print(f"updated at {time.time():.3f}")
            drain(cluster[1], cluster[2])
            print(f"drained at {time.time():.3f}")
            lose_leader(cluster, "3", "stop-first")
        finally:
            found = asked.end()
    assert all(not faults and answered > 100 for answered, faults in found), found
