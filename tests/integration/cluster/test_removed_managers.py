"""A manager that was removed while it was off comes back with its old disk, and is told so."""

from __future__ import annotations

import pytest

from stackd.engine.state.values import Role
from tests.support.hosts.cluster import cluster_of

pytestmark = [pytest.mark.needs("root", "net"), pytest.mark.timeout(240)]


def test_a_removed_manager_is_told_to_join_anew_and_can() -> None:
    with cluster_of(3) as cluster:
        cluster.form(3)
        first = cluster.leader()
        removed = next(node for node in cluster.nodes if node is not first)
        removed.kill()
        for command in (("demote",), ("rm", "--force")):
            done = first.cli("node", *command, removed.name)
            assert done.code == 0, f"{done.err}\n{cluster.report()}"
        removed.start_soon()
        cluster.eventually(lambda: "daemon.removed" in removed.cli("status").err, "it knows that it was removed")
        said = removed.cli("cluster", "info")
        assert said.code != 0
        assert "stackd cluster join" in said.err
        assert "force-new" not in said.err
        assert removed.cli("cluster", "leave", "--force").code == 0
        removed.join(cluster.token(Role.MANAGER, first), first.join_address)
        cluster.until_ready(3)
