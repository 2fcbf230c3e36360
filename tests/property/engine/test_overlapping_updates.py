"""Property tests of a new spec submitted during an update, with any mix of old and new tasks.

`ToyCluster` checks every step with `tests/support/state_checks`, including the update's parallelism, and checks that a
full pass adds nothing to a partial one.
"""

from __future__ import annotations

from dataclasses import dataclass

import pytest
from hypothesis import HealthCheck, assume, given
from hypothesis import settings as options
from hypothesis import strategies as st

from stackd.base.time import SECOND, Duration
from stackd.engine.admit.inputs import RollbackService, ScaleService
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import FailureAction, UpdateConfig, UpdateOrder
from tests.support.builders.engine import BAD, FLAPPING, TEST_USER, ToyCluster, a_spec, settings

pytestmark = pytest.mark.slow

LIMITS = options(max_examples=40, deadline=None, suppress_health_check=[HealthCheck.too_slow])

configs = st.builds(
    UpdateConfig,
    parallelism=st.integers(0, 3),
    delay_ns=st.sampled_from([0, Duration(SECOND // 2)]),
    failure_action=st.sampled_from(FailureAction),
    monitor_ns=st.sampled_from([1, SECOND]),
    max_failure_ratio=st.sampled_from([0.0, 0.5]),
    order=st.sampled_from(UpdateOrder),
)
images = st.sampled_from(["v1", "v2", "v3", BAD, FLAPPING])


@dataclass(frozen=True)
class Change:
    """A service update, the number of rounds that follow it, and optionally the index of a running task that then fails."""

    image: str
    update: UpdateConfig
    rounds: int
    failing: int | None


changes = st.builds(Change, images, configs, st.integers(0, 9), st.none() | st.integers(0, 5))


def submit(cluster: ToyCluster, change: Change, replicas: int) -> None:
    cluster.run(a_spec(change.image), settings(replicas, update=change.update, rollback=change.update))
    cluster.rounds(change.rounds)
    if change.failing is not None and (running := cluster.running()):
        cluster.report(running[change.failing % len(running)], TaskState.FAILED, error="killed")


def a_cluster_after(history: list[Change], replicas: int, nodes: int) -> ToyCluster:
    cluster = ToyCluster(nodes=nodes)
    for change in history:
        submit(cluster, change, replicas)
    return cluster


def up_to_date_tasks(cluster: ToyCluster) -> list[Task]:
    """Return one running, up-to-date task for each slot that has one."""
    wanted = cluster.service().spec
    found = [task for task in cluster.running() if task.spec == wanted and task.desired is TaskState.RUNNING]
    return list({task.slot: task for task in found}.values())


@LIMITS
@given(
    st.lists(changes, min_size=1, max_size=4),
    st.sampled_from(["v1", "v2", "v3"]),
    configs,
    st.integers(1, 5),
    st.integers(1, 3),
)
def test_new_spec_during_an_update_keeps_tasks_that_already_match(
    history: list[Change], image: str, update: UpdateConfig, replicas: int, nodes: int
) -> None:
    cluster = a_cluster_after(history, replicas, nodes)
    before = cluster.service().version
    cluster.run(a_spec(image), settings(replicas, update=update, rollback=update))
    assume(cluster.service().version != before)  # otherwise nothing was submitted, and a paused update stays paused
    kept = {task.id for task in up_to_date_tasks(cluster)}
    cluster.settle()
    assert kept <= {task.id for task in cluster.running()}
    assert cluster.images() == [image] * replicas


@LIMITS
@given(st.lists(changes, min_size=2, max_size=4), st.integers(1, 5), st.integers(0, 6))
def test_service_converges_after_rollback_and_scaling_from_any_mix_of_specs(
    history: list[Change], replicas: int, scaled: int
) -> None:
    cluster = a_cluster_after(history, replicas, 2)
    cluster.submit(RollbackService(name="shop_web", principal=TEST_USER))
    cluster.submit(ScaleService(name="shop_web", replicas=scaled, principal=TEST_USER))
    cluster.rounds(3)
    cluster.new_leader()
    cluster.run(a_spec("v9"), settings(scaled))
    cluster.settle()
    assert cluster.images() == ["v9"] * scaled


@LIMITS
@given(st.lists(changes, min_size=1, max_size=4), st.integers(1, 4))
def test_last_submitted_spec_wins_after_any_update_history(history: list[Change], replicas: int) -> None:
    cluster = a_cluster_after(history, replicas, 2)
    wanted = cluster.service().spec
    cluster.run(a_spec("v7"), settings(replicas))
    cluster.run(a_spec("v8"), settings(replicas))
    assert cluster.service().spec != wanted
    cluster.settle()
    assert cluster.images() == ["v8"] * replicas
    assert len(cluster.live()) == replicas
