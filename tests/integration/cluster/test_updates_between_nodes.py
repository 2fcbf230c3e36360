"""No request is lost while tasks are replaced on all nodes of a cluster, be they processes or containers."""

from __future__ import annotations

import pytest

from tests.support.hosts.cross_node_load import Askers, deploy, drain, lose_leader, mixed_cluster

pytestmark = [pytest.mark.needs("root", "net", "docker"), pytest.mark.timeout(300)]


def test_no_request_is_lost_while_tasks_are_replaced_on_all_nodes() -> None:
    """An update, a node that is drained, and a leader that is killed and comes back while another update goes on."""
    with mixed_cluster() as cluster:
        deploy(cluster[1], "1", "stop-first")
        asked = Askers(cluster)
        try:
            deploy(cluster[1], "2", "start-first")
            drain(cluster[1], cluster[2])
            lose_leader(cluster, "3", "stop-first")
        finally:
            found = asked.end()
    assert all(not faults and answered > 100 for answered, faults in found), found
