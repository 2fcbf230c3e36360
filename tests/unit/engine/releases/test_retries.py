"""Deploying the same files again retries the tasks that never started, and nothing else."""

import pytest

from stackd.base.time import MINUTE, SECOND
from stackd.engine.admit.inputs import PauseService, RetryServices
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import ServiceMode, UpdateConfig, UpdateOrder
from tests.support.builders.dependencies import deploy_with_migration
from tests.support.builders.engine import BAD, ENDING, FLAPPING, TEST_USER, ToyCluster, a_spec, once, settings


def retry(cluster):
    cluster.now += SECOND
    return cluster.submit(RetryServices(names=tuple(row.name for row in cluster.services()), principal=TEST_USER)).changed


def result(cluster):
    return cluster.view.revisions.get(cluster.service().revision).state


def cluster_at_v1(wanted=None):
    cluster = ToyCluster()
    cluster.run(a_spec(), wanted)
    cluster.settle()
    return cluster


def assert_retry_repairs(cluster):
    assert result(cluster) == "failed"
    cluster.broken.clear()
    cluster.alive.add("node1")
    assert retry(cluster)
    assert result(cluster) == "rolling"
    cluster.settle()
    assert (result(cluster), set(cluster.images()), retry(cluster)) == ("converged", {"v2"}, False)


@pytest.mark.parametrize("is_update", [False, True])
@pytest.mark.parametrize("mode", [ServiceMode.REPLICATED, ServiceMode.GLOBAL])
@pytest.mark.parametrize("spec", [a_spec("v2"), a_spec("v2", restart=once())])
def test_rejected_tasks_are_retried(spec, mode, is_update):
    cluster = cluster_at_v1(settings(2, mode=mode)) if is_update else ToyCluster()
    cluster.broken.add("v2")
    cluster.run(spec, settings(2, mode=mode))
    cluster.rounds(10)
    assert_retry_repairs(cluster)


@pytest.mark.parametrize("is_update", [False, True])
def test_failing_pull_lasts_until_the_deadline_and_is_then_retried(is_update):
    cluster = cluster_at_v1() if is_update else ToyCluster()
    cluster.run(a_spec("v2"))
    cluster.alive.clear()
    cluster.report(cluster.live()[-1], TaskState.PREPARING, error="cannot pull v2: 503", lacks_image=True)
    cluster.round(9 * MINUTE)
    assert result(cluster) == "rolling"
    cluster.round(2 * MINUTE)
    assert_retry_repairs(cluster)


def test_migration_that_never_started_is_retried():
    cluster = ToyCluster()
    deploy_with_migration(cluster, "v1")
    cluster.settle()
    cluster.broken.add(ENDING)
    deploy_with_migration(cluster, "v2")
    cluster.rounds(15)
    assert_retry_repairs(cluster)


def test_retry_fails_again_while_the_cause_lasts():
    cluster = cluster_at_v1()
    cluster.run(a_spec(BAD))
    for _ in range(2):
        cluster.rounds(10)
        assert (result(cluster), cluster.images(), retry(cluster)) == ("failed", ["v1"], True)


@pytest.mark.parametrize("order", UpdateOrder)
def test_release_that_has_crashed_is_not_retried(order):
    wanted = settings(3, update=UpdateConfig(order=order, monitor_ns=SECOND))
    cluster = cluster_at_v1(wanted)
    cluster.run(a_spec(FLAPPING), wanted)
    cluster.rounds(15)
    assert (result(cluster), retry(cluster)) == ("failed", False)


def test_migration_that_has_crashed_is_not_retried():
    cluster = ToyCluster()
    deploy_with_migration(cluster, "v1", FLAPPING)
    cluster.rounds(15)
    assert (result(cluster), retry(cluster)) == ("failed", False)


def test_update_that_a_user_has_paused_stays_paused():
    cluster = cluster_at_v1()
    cluster.run(a_spec(BAD))
    cluster.submit(PauseService(name="shop_web", principal=TEST_USER))
    assert not retry(cluster)
