"""When trying again brings no task: what tells those who wait that nothing will come."""

from __future__ import annotations

import pytest

from stackd.base.time import SECOND, Duration
from stackd.engine.schedule.refused import refusal_of
from stackd.engine.state.taskstate import TaskState, is_terminal
from stackd.spec.stack import Resources, RestartPolicy
from tests.support.builders.engine import BAD, CRASHING, ENDING, FLAPPING, ToyCluster, a_spec, on


def refusals(cluster: ToyCluster, rounds: int) -> list[str]:
    """What was said of the service in each of some rounds."""
    said = []
    for _ in range(rounds):
        cluster.round()
        refusal = refusal_of(cluster.view, cluster.service())
        said.append(refusal.reason if refusal else "")
    return said


@pytest.mark.parametrize(
    ("image", "reason"), [(BAD, "shop_web.1 rejected: no such image"), (CRASHING, "shop_web.1 failed: can't be started")]
)
def test_what_is_refused_twice_in_a_row_will_not_come(image: str, reason: str) -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(image))
    said = refusals(cluster, 12)
    assert len([task for task in cluster.tasks() if is_terminal(cluster.state(task))]) >= 2
    assert (said[1], said[-1]) == ("", reason)


@pytest.mark.parametrize("image", ["v1", ENDING, FLAPPING])
def test_a_program_that_ran_was_not_refused_whatever_became_of_it(image: str) -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(image))
    assert set(refusals(cluster, 12)) == {""}


def test_a_refusal_that_passes_is_waited_for() -> None:
    cluster = ToyCluster()
    cluster.broken = {"v1"}
    cluster.run(a_spec("v1", restart=RestartPolicy(delay_ns=Duration(5 * SECOND))))
    cluster.until(lambda: any(cluster.state(task) is TaskState.REJECTED for task in cluster.tasks()), limit=4)
    cluster.broken = set()
    assert set(refusals(cluster, 80)) == {""}
    assert cluster.health().converged


def test_nobody_waits_for_a_next_try_that_is_far_off() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(BAD, restart=RestartPolicy(delay_ns=Duration(60 * SECOND))))
    assert refusals(cluster, 4)[-1] == "shop_web.1 rejected: no such image"


def test_a_task_that_suits_no_node_will_not_come_but_one_that_lacks_room_may() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(a_spec(placement=on("node.labels.disk==ssd")))
    assert refusals(cluster, 2)[-1].startswith("shop_web.1: no suitable node (scheduling constraints not satisfied on 2 nodes")
    cluster.run(a_spec(reservations=Resources(nano_cpus=100 * SECOND)))
    assert refusals(cluster, 4)[-1] == ""
    assert "insufficient resources" in cluster.health().message


def test_nothing_is_refused_any_more_once_the_cause_is_mended() -> None:
    cluster = ToyCluster()
    cluster.broken = {"v1"}
    cluster.run()
    assert any(refusals(cluster, 12))
    cluster.broken = set()
    cluster.settle()
    assert refusal_of(cluster.view, cluster.service()) is None


def test_what_was_refused_of_an_earlier_spec_says_nothing_about_this_one() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(BAD))
    assert any(refusals(cluster, 12))
    cluster.run(a_spec("v2"))
    assert set(refusals(cluster, 8)) == {""}
