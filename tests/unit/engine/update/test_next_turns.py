"""Docker nodes learn of a turn shortly ahead, and the update's pace stays as it is (design/releases)."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.base.time import MILLISECOND, SECOND
from stackd.engine.state.task_state import TaskState
from stackd.engine.update.next_turns import NOTICE
from stackd.spec.stack import UpdateConfig, UpdateOrder
from tests.support.builders.engine import ToyCluster, a_spec, settings
from tests.unit.engine.update.early_checks_support import checked, on_docker, replicas

ROUND = 100 * MILLISECOND


class LoadingCluster(ToyCluster):
    """A cluster whose programs pass their health check after as many seconds as their image's name ends with."""

    def _operate(self, task):
        status = self.view.status_of(task.id)
        if task.desired is not TaskState.RUNNING or status.state not in (TaskState.READY, TaskState.STARTING):
            return super()._operate(task)
        if status.state is TaskState.READY:
            return replace(status, state=TaskState.STARTING)
        if not status.checked_since:
            return replace(status, check_interval_ns=10 * SECOND)
        is_loaded = self.now >= status.checked_since + int(self._image(task)[-1]) * SECOND
        return super()._operate(task) if is_loaded else None


def notices(cluster, spec, wanted):
    """Release `spec`, and return for how long each new task was announced before it could run."""
    waited = {}
    cluster.run(spec, wanted)
    for _ in range(300):
        for task in cluster.live():
            if task.rollout:
                is_announced = task.starts_soon and task.desired is TaskState.READY
                waited[task.slot] = waited.get(task.slot, 0) + ROUND * is_announced
        cluster.round(ROUND)
    assert cluster.images() == [spec.container.image] * wanted.replicas
    return [waited[slot] for slot in sorted(waited)]


@pytest.mark.parametrize("parallelism", [1, 2])
def test_each_task_after_the_first_batch_is_announced_just_before_its_turn(parallelism):
    wanted = replicas(5, order=UpdateOrder.START_FIRST, parallelism=parallelism)
    found = notices(on_docker(checked("v1"), wanted), checked("v2"), wanted)
    assert found == [0] * parallelism + [NOTICE * parallelism] * parallelism + [NOTICE] * (5 - 2 * parallelism)


@pytest.mark.parametrize(
    ("before", "after", "seconds"),
    [
        ("v1", "w1", [0, 1.0, 1.0]),
        ("v4", "w4", [0, 1.5, 1.5]),
        ("v1", "w4", [0, 4.0, 1.5]),  # the first batch corrects the estimate
        ("v4", "w1", [0, 0, 1.0]),
    ],
)
def test_next_batch_is_announced_while_this_one_loads(before, after, seconds):
    wanted = settings(9, update=UpdateConfig(order=UpdateOrder.START_FIRST, parallelism=3, monitor_ns=1))
    cluster = on_docker(checked(before), wanted, LoadingCluster)
    cluster.rounds(60)
    found = notices(cluster, checked(after), wanted)
    assert [waited / SECOND for waited in found] == pytest.approx([one for one in seconds for _ in range(3)], abs=0.15)


@pytest.mark.parametrize(
    ("spec_of", "update"),
    [
        (checked, {"order": UpdateOrder.STOP_FIRST}),
        (checked, {"order": UpdateOrder.START_FIRST, "delay_ns": SECOND}),
        (a_spec, {"order": UpdateOrder.START_FIRST}),
    ],
)
def test_no_task_is_announced_whose_start_is_further_off_or_needs_no_notice(spec_of, update):
    wanted = replicas(2, **update)
    assert notices(on_docker(spec_of("v1"), wanted), spec_of("v2"), wanted) == [0, 0]


def test_no_task_is_announced_to_a_node_without_docker():
    wanted = replicas(2, order=UpdateOrder.START_FIRST)
    cluster = ToyCluster()
    cluster.run(checked("v1"), wanted)
    cluster.settle()
    assert notices(cluster, checked("v2"), wanted) == [0, 0]


def test_announced_task_never_runs_if_the_release_fails_meanwhile():
    wanted = replicas(3, order=UpdateOrder.START_FIRST)
    cluster = on_docker(checked("v1"), wanted)
    cluster.run(checked("v2"), wanted)
    cluster.until(lambda: any(task.starts_soon for task in cluster.live()))
    cluster.report(next(task for task in cluster.running() if task.rollout), TaskState.FAILED)
    cluster.rounds(10, SECOND)
    assert cluster.images() == ["v1"] * 3
    assert not any(cluster.view.status_of(task.id).started_at for task in cluster.tasks() if task.starts_soon)
