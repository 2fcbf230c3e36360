"""Tests of the detection of stuck tasks, for which further waiting will not help."""

from __future__ import annotations

import pytest

from stackd.base.time import SECOND, Duration
from stackd.engine.schedule.stuck_tasks import find_stuck_task
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.spec.stack import Resources, RestartPolicy
from tests.support.builders.engine import BAD, CRASHING, ENDING, FLAPPING, ToyCluster, a_spec, on


def stuck_reasons(cluster: ToyCluster, rounds: int) -> list[str]:
    """Run some rounds and return the service's stuck reason after each, or "" if it is not stuck."""
    reasons = []
    for _ in range(rounds):
        cluster.round()
        stuck = find_stuck_task(cluster.view, cluster.service())
        reasons.append(stuck.reason if stuck else "")
    return reasons


@pytest.mark.parametrize(
    ("image", "reason"), [(BAD, "shop_web.1 rejected: no such image"), (CRASHING, "shop_web.1 failed: can't be started")]
)
def test_task_rejected_twice_in_a_row_is_stuck(image: str, reason: str) -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(image))
    reasons = stuck_reasons(cluster, 12)
    assert len([task for task in cluster.tasks() if is_terminal(cluster.state(task))]) >= 2
    assert (reasons[1], reasons[-1]) == ("", reason)


@pytest.mark.parametrize("image", ["v1", ENDING, FLAPPING])
def test_task_that_ran_is_never_stuck(image: str) -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(image))
    assert set(stuck_reasons(cluster, 12)) == {""}


def test_task_with_one_transient_rejection_is_not_stuck() -> None:
    cluster = ToyCluster()
    cluster.broken = {"v1"}
    cluster.run(a_spec("v1", restart=RestartPolicy(delay_ns=Duration(5 * SECOND))))
    cluster.until(lambda: any(cluster.state(task) is TaskState.REJECTED for task in cluster.tasks()), limit=4)
    cluster.broken = set()
    assert set(stuck_reasons(cluster, 80)) == {""}
    assert cluster.health().converged


def test_rejected_task_with_a_long_restart_delay_is_stuck() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(BAD, restart=RestartPolicy(delay_ns=Duration(60 * SECOND))))
    assert stuck_reasons(cluster, 4)[-1] == "shop_web.1 rejected: no such image"


def test_task_is_stuck_on_unmet_constraints_but_not_on_insufficient_resources() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(a_spec(placement=on("node.labels.disk==ssd")))
    assert stuck_reasons(cluster, 2)[-1].startswith(
        "shop_web.1: no suitable node (scheduling constraints not satisfied on 2 nodes"
    )
    cluster.run(a_spec(reservations=Resources(nano_cpus=100 * SECOND)))
    assert stuck_reasons(cluster, 4)[-1] == ""
    assert "insufficient resources" in cluster.health().message


def test_task_is_no_longer_stuck_once_the_cause_is_fixed() -> None:
    cluster = ToyCluster()
    cluster.broken = {"v1"}
    cluster.run()
    assert any(stuck_reasons(cluster, 12))
    cluster.broken = set()
    cluster.settle()
    assert find_stuck_task(cluster.view, cluster.service()) is None


def test_rejections_of_an_earlier_spec_do_not_make_a_task_stuck() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(BAD))
    assert any(stuck_reasons(cluster, 12))
    cluster.run(a_spec("v2"))
    assert set(stuck_reasons(cluster, 8)) == {""}
