"""Tests that a rollout adopts the tasks that an earlier rollout of the same spec left behind."""

from __future__ import annotations

import pytest

from stackd.engine.admit.inputs import RollbackService
from stackd.engine.state.status import Rollout
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import RolloutState
from stackd.spec.stack import FailureAction, UpdateConfig, UpdateOrder
from tests.support.builders.engine import BAD, TEST_USER, ToyCluster, a_spec, settings


def begun(order: UpdateOrder) -> ToyCluster:
    """Return a cluster with an update that never finishes, because its rejected tasks are retried forever."""
    cluster = ToyCluster(nodes=1)
    cluster.run(a_spec("v1"), settings(3, update=UpdateConfig(monitor_ns=0)))
    cluster.settle()
    submit(cluster, order, FailureAction.CONTINUE)
    cluster.rounds(5)
    return cluster


def submit(cluster: ToyCluster, order: UpdateOrder, action: FailureAction) -> None:
    cluster.run(a_spec(BAD), settings(3, update=UpdateConfig(order=order, failure_action=action, monitor_ns=0)))


def test_rollback_to_the_spec_of_a_still_starting_task_completes_when_that_task_runs() -> None:
    cluster = ToyCluster(nodes=1)
    update = UpdateConfig(order=UpdateOrder.START_FIRST, monitor_ns=0)
    cluster.run(a_spec("v1"), settings(1, update=update))
    cluster.settle()
    cluster.join(2)
    cluster.remove_node(1)
    (first,) = cluster.live()
    cluster.report(first, TaskState.STARTING)
    cluster.run(a_spec("v2"), settings(1, update=update))
    (second,) = (task for task in cluster.live() if task.id != first.id)
    cluster.report(second, TaskState.READY)
    cluster.submit(RollbackService(name="shop_web", principal=TEST_USER))
    assert (rollout(cluster).state, rollout(cluster).done) == (RolloutState.ROLLBACK_STARTED, 0)
    cluster.report(first, TaskState.RUNNING)
    assert (rollout(cluster).state, rollout(cluster).done) == (RolloutState.ROLLBACK_COMPLETED, 1)
    cluster.settle()
    assert cluster.images() == ["v1"]


def rollout(cluster: ToyCluster) -> Rollout:
    found = cluster.view.rollouts.get(cluster.service().id)
    assert found is not None
    return found


@pytest.mark.parametrize("order", list(UpdateOrder))
@pytest.mark.parametrize("before", list(UpdateOrder))
def test_update_pauses_when_a_task_that_it_took_over_from_an_earlier_update_fails(
    before: UpdateOrder, order: UpdateOrder
) -> None:
    cluster = begun(before)
    first = rollout(cluster).generation
    submit(cluster, order, FailureAction.PAUSE)
    cluster.until(lambda: rollout(cluster).state is RolloutState.PAUSED, limit=100)
    assert rollout(cluster).generation > first
    assert len(cluster.running()) == 3
