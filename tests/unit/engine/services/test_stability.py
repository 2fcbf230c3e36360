"""Tests that a service converges only after the monitor period, and that a crash loop never looks healthy."""

from __future__ import annotations

from stackd.base.time import MINUTE, SECOND
from stackd.engine.admit.inputs import Wake
from stackd.engine.state.task_state import TaskState
from stackd.engine.step import step
from stackd.spec.stack import RestartPolicy, UpdateConfig
from tests.support.builders.engine import ToyCluster, a_spec, settings

WATCHED = UpdateConfig(monitor_ns=5 * SECOND)


def a_cluster(replicas: int = 2) -> ToyCluster:
    cluster = ToyCluster()
    cluster.run(a_spec(), settings(replicas, update=WATCHED))
    cluster.until(lambda: len(cluster.running()) == replicas)
    return cluster


def test_service_converges_only_after_the_monitor_period() -> None:
    cluster = a_cluster()
    since = cluster.now
    assert cluster.health().message == "shop_web.1 is running and is monitored for 5 s"
    assert "revision.converged" not in cluster.event_kinds()
    cluster.settle()
    assert 5 * SECOND <= cluster.now - since <= 6 * SECOND
    cluster.until(lambda: "revision.converged" in cluster.event_kinds(), limit=1)


def test_crash_looping_service_is_never_healthy_between_crashes() -> None:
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
    assert "revision.converged" not in cluster.event_kinds()
    cluster.until(lambda: cluster.health().converged, limit=2000)


def test_service_that_recovers_from_many_crashes_converges_a_minute_after_its_monitor_period() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(restart=RestartPolicy(delay_ns=0, max_attempts=20)), settings(update=WATCHED))
    for _ in range(12):
        cluster.report(cluster.live()[0], TaskState.FAILED)
    cluster.until(cluster.running)
    cluster.round(64 * SECOND)
    assert not cluster.health().converged
    cluster.round(SECOND)
    assert "revision.converged" in cluster.event_kinds()


def test_converged_service_causes_no_further_writes() -> None:
    cluster = a_cluster()
    cluster.settle()
    entries = cluster.entries
    cluster.rounds(20, MINUTE)
    assert cluster.entries == entries
    wakeup = Wake(services=tuple(service.id for service in cluster.services()))
    assert step(cluster.view, [wakeup], cluster.now, cluster.entropy).transaction is None
