"""Tests that new record fields are written only once all managers support them."""

from __future__ import annotations

from stackd.base.levels import FEATURE_LEVEL, OLDEST_LEVEL, required_level
from stackd.engine.admit.inputs import RaiseLevel
from stackd.engine.step import step
from tests.support.builders.engine import ToyCluster, settings


def test_previous_release_can_read_all_that_is_stored_at_its_level() -> None:
    cluster = ToyCluster(level=OLDEST_LEVEL)
    cluster.run(wanted=settings(2))
    cluster.settle()
    assert all(required_level(row).level <= OLDEST_LEVEL for changes in cluster.history for row in changes.puts)


def test_feature_level_never_decreases() -> None:
    cluster = ToyCluster(level=OLDEST_LEVEL)
    cluster.run(wanted=settings(2))
    cluster.settle()
    cluster.submit(RaiseLevel(level=FEATURE_LEVEL))
    assert step(cluster.view, [RaiseLevel(level=OLDEST_LEVEL)], cluster.now, cluster.entropy).transaction is None
    assert cluster.view.cluster.feature_level == FEATURE_LEVEL
