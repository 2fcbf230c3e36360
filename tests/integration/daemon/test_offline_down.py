"""Tests of `stackd down` without a running daemon. A manager must not remove anything unless its state is up to date."""

from __future__ import annotations

import pytest

from tests.support.hosts.cluster import Cluster

pytestmark = pytest.mark.needs("root", "net")


def test_stackd_down_command_fails_on_a_manager_whose_peer_is_offline(cluster: Cluster) -> None:
    cluster.form(2)
    first, second = cluster.nodes
    second.stop()
    first.stop()
    ended = first.down()
    assert ended.code != 0
    assert "Everything is down." not in ended.out
    assert "error[manager.no_leader]" in ended.err or "error[daemon.down.in_cluster]" in ended.err
