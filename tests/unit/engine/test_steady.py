"""Converged is what has run for as long as an update would be watched; a crash loop is visible between the crashes."""

from __future__ import annotations

from stackd.base.time import MINUTE, SECOND
from stackd.engine.admit.inputs import Wake
from stackd.engine.state.taskstate import TaskState
from stackd.engine.step import step
from stackd.spec.stack import UpdateConfig
from tests.support.builders.engine import ToyCluster, a_spec, settings

WATCHED = UpdateConfig(monitor_ns=5 * SECOND)


def a_cluster(replicas: int = 2) -> ToyCluster:
    cluster = ToyCluster()
    cluster.run(a_spec(), settings(replicas, update=WATCHED))
    cluster.until(lambda: len(cluster.running()) == replicas)
    return cluster


def test_what_has_only_just_started_has_not_converged() -> None:
    cluster = a_cluster()
    since = cluster.now
    assert cluster.health().message == "shop_web.1 runs, and is watched for 5 s"
    assert "revision.converged" not in cluster.kinds()
    cluster.settle()
    assert 5 * SECOND <= cluster.now - since <= 6 * SECOND
    cluster.until(lambda: "revision.converged" in cluster.kinds(), limit=1)


def test_a_program_that_ends_again_and_again_is_never_healthy_in_between() -> None:
    cluster = a_cluster(1)
    for times in range(1, 8):
        (task,) = cluster.running()
        cluster.report(task, TaskState.FAILED, error="task: non-zero exit (1)")
        cluster.until(lambda: len(cluster.running()) == 1)
        for _ in range(8):
            cluster.round(SECOND)
            health = cluster.health()
            assert (health.health, health.converged) == ("degraded", False)
            assert health.message == f"shop_web.1 failed{f' {times} times' if times > 1 else ''}: task: non-zero exit (1)"
    assert "revision.converged" not in cluster.kinds()
    cluster.until(lambda: cluster.health().converged, limit=2000)


def test_once_it_has_converged_nothing_more_is_written() -> None:
    cluster = a_cluster()
    cluster.settle()
    entries = cluster.entries
    cluster.rounds(20, MINUTE)
    assert cluster.entries == entries
    look = Wake(services=tuple(service.id for service in cluster.services()))
    assert step(cluster.view, [look], cluster.now, cluster.entropy).transaction is None
