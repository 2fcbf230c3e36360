"""Tests of manually pausing and resuming a rollout."""

from __future__ import annotations

import pytest

from stackd.base.time import SECOND, Duration
from stackd.engine.admit.inputs import PauseService, Rejected
from stackd.spec.stack import UpdateConfig
from tests.support.builders.engine import TEST_USER, ToyCluster, a_spec, settings


def submit(cluster: ToyCluster, *, resume: bool = False) -> object:
    return cluster.submit(PauseService(name="shop_web", principal=TEST_USER, resume=resume))


def updating(image: str = "v2") -> ToyCluster:
    """Return a cluster with an update in progress."""
    cluster = ToyCluster()
    slow = settings(3, update=UpdateConfig(delay_ns=Duration(SECOND), monitor_ns=0))
    cluster.run(a_spec("v1"), slow)
    cluster.settle()
    cluster.run(a_spec(image), slow)
    cluster.rounds(5)
    return cluster


def test_paused_rollout_makes_no_progress_until_resumed() -> None:
    cluster = updating()
    submit(cluster)
    cluster.rounds(50)
    assert sorted(cluster.images()) == ["v1", "v1", "v2"]
    assert cluster.health() == ("progressing", False, "update paused: by somebody")
    assert [row.state for row in cluster.view.revisions.values()] == ["converged", "rolling"]
    assert not submit(cluster).changed
    submit(cluster, resume=True)
    assert not submit(cluster, resume=True).changed
    cluster.settle()
    assert cluster.images() == ["v2"] * 3
    assert [row.state for row in cluster.view.revisions.values()] == ["converged", "converged"]


def test_resume_retries_a_rollout_paused_by_a_failure() -> None:
    cluster = updating("not there")
    cluster.broken.add("not there")
    cluster.until(lambda: cluster.health().health == "failed")
    cluster.broken.clear()
    submit(cluster, resume=True)
    cluster.settle()
    assert cluster.images() == ["not there"] * 3


@pytest.mark.parametrize("resume", [False, True])
def test_pause_and_resume_are_rejected_without_a_rollout(resume: bool) -> None:
    cluster = ToyCluster()
    cluster.run()
    cluster.settle()
    refused = submit(cluster, resume=resume)
    assert isinstance(refused, Rejected)
    assert refused.code == "service.pause.none"
