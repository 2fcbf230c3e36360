"""Tests that new record fields are written only once all managers support them."""

from __future__ import annotations

from stackd.base.ids import NodeId
from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import RaiseLevel, RegisterNode
from stackd.engine.step import step
from tests.support.builders.engine import ToyCluster, a_description, settings


def registered(version: str) -> RegisterNode:
    return RegisterNode(id=NodeId("node1"), description=a_description(1), version=version)


def test_fields_that_not_all_managers_support_are_not_stored() -> None:
    cluster = ToyCluster(level=1)
    cluster.submit(registered("9.1"))
    assert cluster.view.node_statuses.get("node1").version == ""


def test_new_fields_are_stored_once_all_managers_support_them() -> None:
    cluster = ToyCluster(level=1)
    cluster.submit(RaiseLevel(level=FEATURE_LEVEL))
    cluster.submit(registered("9.1"))
    assert cluster.view.node_statuses.get("node1").version == "9.1"


def test_feature_level_never_decreases() -> None:
    cluster = ToyCluster(level=1)
    cluster.run(wanted=settings(2))
    cluster.settle()
    cluster.submit(RaiseLevel(level=FEATURE_LEVEL))
    assert step(cluster.view, [RaiseLevel(level=1)], cluster.now, cluster.entropy).transaction is None
    assert cluster.view.cluster.feature_level == FEATURE_LEVEL
