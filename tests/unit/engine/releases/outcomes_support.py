"""Helpers that `test_outcomes.py` shares with other tests."""

from __future__ import annotations

from stackd.base.time import SECOND
from tests.support.state_checks.outcomes import check_outcomes


def wait(cluster, seconds):
    for _ in range(seconds):
        cluster.round(SECOND)
        assert list(check_outcomes(cluster.view)) == []


def outcome(cluster, name="shop_web"):
    return cluster.view.outcomes.get(cluster.service(name).id)
