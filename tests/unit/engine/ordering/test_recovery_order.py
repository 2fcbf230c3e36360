"""Failures while a `service_healthy` dependency isn't healthy don't use up `max_attempts`."""

import pytest

from stackd.base.time import MINUTE, SECOND
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import Dependency, DependencyCondition, RestartPolicy
from tests.support.builders.engine import ToyCluster, a_spec, settings

HEALTHY = DependencyCondition.HEALTHY


def shop(condition=HEALTHY):
    cluster = ToyCluster()
    web = a_spec(restart=RestartPolicy(max_attempts=2, delay_ns=SECOND))
    needs = (Dependency(service="db", condition=condition),)
    cluster.deploy(("db", a_spec(), settings(1)), ("web", web, settings(1, depends_on=needs, max_restart_delay_ns=MINUTE)))
    cluster.settle()
    cluster.round(MINUTE)
    return cluster


def crash(cluster, times):
    """Fail `web` as soon as it runs, and return how often it was restarted."""
    for restarts in range(times):
        cluster.until(lambda: bool(cluster.running()))
        cluster.report(cluster.running()[0], TaskState.FAILED)
        if not cluster.live():
            return restarts
    return times


def set_check(cluster, failed_check):
    (db,) = cluster.running("shop_db")
    cluster.report(db, TaskState.RUNNING, failed_check=failed_check)


def test_failures_beside_a_healthy_dependency_count():
    assert crash(shop(), 5) == 2


@pytest.mark.parametrize(("condition", "restarts"), [(HEALTHY, 6), (DependencyCondition.STARTED, 2)])
def test_only_service_healthy_excuses_a_failure(condition, restarts):
    cluster = shop(condition)
    set_check(cluster, "recovering")
    assert crash(cluster, 6) == restarts


def test_a_service_without_attempts_left_follows_its_dependency_soon_and_gains_none():
    cluster = shop()
    assert crash(cluster, 2) == 2
    set_check(cluster, "recovering")
    assert crash(cluster, 5) == 5
    assert cluster.live()[0].gate.not_before - cluster.now <= 10 * SECOND
    set_check(cluster, "")
    assert crash(cluster, 1) == 0
