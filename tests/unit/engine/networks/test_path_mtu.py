"""The cluster's limit for the size of packets between nodes."""

from __future__ import annotations

import pytest

from stackd.engine.admit.inputs import UpdateCluster
from tests.support.builders.engine import TEST_USER, ToyCluster


def set_path_mtu(cluster: ToyCluster, size: int):
    return cluster.submit(UpdateCluster(principal=TEST_USER, path_mtu=size))


def test_the_path_mtu_is_stored_until_it_is_removed() -> None:
    cluster = ToyCluster(0)
    set_path_mtu(cluster, 1400)
    assert cluster.view.cluster.path_mtu == 1400
    assert not set_path_mtu(cluster, 1400).changed
    assert set_path_mtu(cluster, 0).changed


@pytest.mark.parametrize("size", [-1, 999, 9001])
def test_a_path_mtu_out_of_range_is_refused(size: int) -> None:
    assert set_path_mtu(ToyCluster(0), size).code == "cluster.setting"
