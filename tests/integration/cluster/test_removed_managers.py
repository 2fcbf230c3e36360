"""A manager that was removed while offline learns of its removal when it restarts with its old data directory."""

from __future__ import annotations

import pytest

from stackd.engine.state.values import Role
from tests.support.hosts.cluster import cluster_of

pytestmark = pytest.mark.needs("root", "net")


def test_manager_removed_while_offline_reports_its_removal_and_can_rejoin() -> None:
    with cluster_of(3) as cluster:
        cluster.form(3)
        first = cluster.leader()
        removed = next(node for node in cluster.nodes if node is not first)
        removed.kill()
        for command in (("demote",), ("rm", "--force")):
            done = first.cli("node", *command, removed.name)
            assert done.code == 0, f"{done.err}\n{cluster.report()}"
        removed.start_soon()
        cluster.eventually(lambda: "daemon.removed" in removed.cli("status").err, "the node reports its removal")
        said = removed.cli("cluster", "info")
        assert said.code != 0
        assert "stackd cluster join" in said.err
        assert "force-new" not in said.err
        assert removed.cli("cluster", "leave", "--force").code == 0
        removed.join(cluster.token(Role.MANAGER, first), first.join_address)
        cluster.until_ready(3)
