"""The cluster's limit for the size of packets between nodes."""

from __future__ import annotations

import msgspec
import pytest

from stackd.base.ids import NodeId
from stackd.engine.admit.inputs import RegisterNode, UpdateCluster
from stackd.engine.state.nodes.features import LEVEL_9_SPECS
from tests.support.builders.engine import TEST_USER, ToyCluster, a_description


def upgrade(cluster: ToyCluster, number: int) -> None:
    description = msgspec.structs.replace(a_description(number), features=(LEVEL_9_SPECS,))
    cluster.submit(RegisterNode(id=NodeId(f"node{number}"), description=description))


def set_path_mtu(cluster: ToyCluster, size: int):
    return cluster.submit(UpdateCluster(principal=TEST_USER, path_mtu=size))


def test_the_path_mtu_is_refused_until_all_nodes_know_it() -> None:
    cluster = ToyCluster(2)
    upgrade(cluster, 1)
    assert "node host2 runs an older version" in set_path_mtu(cluster, 1400).message
    upgrade(cluster, 2)
    set_path_mtu(cluster, 1400)
    assert cluster.view.cluster.path_mtu == 1400


def test_an_older_node_does_not_prevent_keeping_or_removing_the_path_mtu() -> None:
    cluster = ToyCluster(0)
    set_path_mtu(cluster, 1400)
    cluster.join(1)
    assert not set_path_mtu(cluster, 1400).changed
    assert set_path_mtu(cluster, 0).changed


@pytest.mark.parametrize("size", [-1, 999, 9001])
def test_a_path_mtu_out_of_range_is_refused(size: int) -> None:
    assert set_path_mtu(ToyCluster(0), size).code == "cluster.setting"
