"""`stackd down` where no daemon runs: a manager removes only what it certainly knows of."""

from __future__ import annotations

import pytest

from tests.support.hosts.cluster import Cluster

pytestmark = pytest.mark.needs("root", "net")


def test_a_manager_whose_fellow_is_away_does_not_claim_that_everything_is_down(cluster: Cluster) -> None:
    cluster.form(2)
    first, second = cluster.nodes
    second.stop()
    first.stop()
    ended = first.down()
    assert ended.code != 0
    assert "Everything is down." not in ended.out
    assert "error[manager.no_leader]" in ended.err or "error[daemon.down.in_cluster]" in ended.err
