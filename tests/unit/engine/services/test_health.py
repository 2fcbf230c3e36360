"""Tests of service health and of the messages that explain task and service states."""

from __future__ import annotations

import re

import pytest

from stackd.base.time import SECOND, Duration
from stackd.engine.slots.health import explain_task, service_health
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import RestartPolicy, UpdateConfig
from tests.support.builders.engine import BAD, CRASHING, FLAPPING, ToyCluster, a_spec, once, settings


def test_new_service_is_progressing_then_healthy() -> None:
    cluster = ToyCluster()
    cluster.run(wanted=settings(2))
    health, converged, message = cluster.health()
    assert (health, converged) == ("progressing", False)
    assert message
    cluster.settle()
    assert cluster.health() == ("healthy", True, "")


def test_crash_looping_service_is_degraded_with_the_task_error() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(FLAPPING, restart=RestartPolicy(delay_ns=Duration(60 * SECOND))))
    cluster.rounds(8)
    assert cluster.health() == ("degraded", False, "shop_web.1 failed: task: non-zero exit (1)")
    waiting = cluster.live()[0]
    assert explain_task(cluster.view, waiting) == "prepared, waiting for the restart delay"


def test_service_health_is_failed_when_a_task_will_not_be_restarted() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(BAD, restart=once()))
    cluster.rounds(5)
    assert cluster.health() == ("failed", False, "shop_web.1 rejected and is not restarted: no such image")


def test_task_of_a_lost_node_that_is_not_restarted_is_not_called_running() -> None:
    cluster = ToyCluster(nodes=1)
    cluster.run(a_spec(restart=once()))
    cluster.settle()
    cluster.crash(1)
    assert cluster.health().message == "shop_web.1 is not restarted: the node is down (restart_policy.condition is none)"


def test_service_health_reports_that_no_node_is_available() -> None:
    cluster = ToyCluster(nodes=0)
    cluster.run()
    assert cluster.health() == (
        "degraded",
        False,
        "shop_web.1: no suitable node (no nodes are available)",
    )


def test_service_has_not_converged_while_an_old_task_is_stopping() -> None:
    cluster = ToyCluster()
    cluster.run(wanted=settings(2))
    cluster.settle()
    cluster.run(wanted=settings(1))
    assert not cluster.health().converged
    cluster.settle()


@pytest.mark.parametrize(("replicas", "left"), [(1, "1 task is"), (2, "2 tasks are")])
def test_health_of_a_removed_service_counts_the_remaining_tasks(replicas: int, left: str) -> None:
    cluster = ToyCluster()
    cluster.deploy(("web", a_spec(), settings(replicas)), ("db", a_spec(), settings(1)))
    cluster.settle()
    service = cluster.service()
    cluster.deploy(("db", a_spec(), settings(1)))
    removing = cluster.view.services.get(service.id)
    assert removing is not None
    assert service_health(cluster.view, removing) == ("progressing", False, f"being removed, {left} left")


def test_every_task_state_has_a_one_line_explanation() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec("v1"), settings(2))
    seen = set()
    for _ in range(6):
        seen |= {explain_task(cluster.view, task) for task in cluster.tasks()}
        cluster.round()
    cluster.run(a_spec("v2"), settings(2))
    for _ in range(12):
        seen |= {explain_task(cluster.view, task) for task in cluster.tasks()}
        cluster.round()
    assert "running" in seen
    assert "prepared, waiting for its turn in the update" in seen
    assert any(text.startswith("prepared, waiting for task ") for text in seen)
    assert "shutdown: shutdown" in seen
    assert "" not in seen


def test_explanation_of_a_task_state_mentions_an_unreachable_node() -> None:
    cluster = ToyCluster()
    cluster.run()
    cluster.settle()
    (task,) = cluster.running()
    cluster.crash(1)
    (old,) = [one for one in cluster.tasks() if one.id == task.id]
    assert old.desired is TaskState.SHUTDOWN
    assert explain_task(cluster.view, old) == "asked to stop, but its node is unreachable"


def test_health_reports_permanent_failures_before_retried_ones() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(restart=RestartPolicy(delay_ns=0, max_attempts=1)), settings(2))
    for _ in range(2):
        cluster.until(lambda: any(task.slot == 2 for task in cluster.running()))
        cluster.report(next(task for task in cluster.running() if task.slot == 2), TaskState.FAILED, error="gone")
    cluster.drain(1)
    cluster.rounds(3)
    waiting = [task for task in cluster.live() if cluster.view.status_of(task.id).reason]
    assert [task.slot for task in waiting] == [1]
    assert cluster.health() == (
        "failed",
        False,
        "shop_web.2 failed and is not restarted: gone (restart_policy.max_attempts is 1)",
    )


def test_health_during_an_update_omits_earlier_failures() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(CRASHING, restart=RestartPolicy(delay_ns=Duration(60 * SECOND))))
    cluster.until(lambda: cluster.health().health == "degraded")
    cluster.run(a_spec("v2"))
    seen = set()
    while not cluster.health().converged:
        seen.add((cluster.health().health, "failed" in cluster.health().message))
        cluster.round()
    assert seen == {("progressing", False)}


def test_health_shows_when_the_update_delay_and_monitor_period_end() -> None:
    cluster = ToyCluster()
    wanted = settings(2, update=UpdateConfig(delay_ns=Duration(20 * SECOND), monitor_ns=Duration(10 * SECOND)))
    cluster.run(a_spec("v1"), wanted)
    cluster.settle()
    cluster.run(a_spec("v2"), wanted)
    seen = []
    while not cluster.health().converged:
        seen.append(cluster.health().message)
        cluster.round(SECOND)
    messages = [re.sub(r"\d\d:\d\d:\d\d", "TIME", one) for one in dict.fromkeys(seen)]
    assert "update in progress; 1 old task is still stopping (stop_grace_period: 10 s)" in messages
    assert "update in progress; continuing at TIME UTC (delay)" in messages
    assert messages[-1] == "update in progress; monitoring the new tasks until TIME UTC (monitor)"
