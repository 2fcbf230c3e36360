"""The evidence in a service's problem, also when no task has failed."""

from __future__ import annotations

import pytest

from stackd.base.time import MINUTE, SECOND
from stackd.engine.state.task_state import TaskState
from stackd.manager import views
from stackd.spec.stack import FailureAction, Resources, ServiceMode, UpdateConfig
from tests.support.builders.engine import ToyCluster, a_spec, on, settings

CRASH = {"error": "task: non-zero exit (1)", "exit_code": 1, "last_lines": ("no database",)}
CHECK = {"pid": 7, "failed_check": "404 Not Found", "last_lines": ("GET /helth",)}
CHECK_EVIDENCE = ("GET /helth", "health check: 404 Not Found")
MONITORED = UpdateConfig(monitor_ns=5 * SECOND)


def problem(cluster, after=0):
    return views.service_view(cluster.view, cluster.service(), now=cluster.now + after).problem


def next_task(cluster):
    """Advance until a task of the current spec is about to start, and return it."""

    def due():
        current = (one for one in cluster.live() if one.spec == cluster.service().spec and one.desired > TaskState.READY)
        return [one for one in current if cluster.state(one) is TaskState.READY]

    cluster.until(due)
    return due()[0]


def updating(update):
    cluster = ToyCluster()
    cluster.run()
    cluster.settle()
    cluster.run(a_spec("v2"), settings(update=update))
    return cluster


def test_failing_check_is_shown_at_once_and_notified_only_when_it_lasts():
    cluster = ToyCluster()
    cluster.run()
    cluster.report(next_task(cluster), TaskState.STARTING, **CHECK)
    early, late = problem(cluster), problem(cluster, 6 * MINUTE)
    assert [(one.level, one.expected) for one in (early, late)] == [("know", True), ("act", False)]
    for one in (early, late):
        assert (one.evidence, one.failed_check, one.task) == (CHECK_EVIDENCE, "404 Not Found", "shop_web.1")
        assert "404" not in one.what + one.why, "these are posted to chats"


@pytest.mark.parametrize(("fields", "evidence"), [({}, ()), (CHECK, CHECK_EVIDENCE)])
def test_new_service_that_misses_its_deadline_is_degraded_and_needs_action(fields, evidence):
    cluster = ToyCluster()
    cluster.run(wanted=settings(update=UpdateConfig(progress_deadline_ns=20 * SECOND)))
    cluster.report(next_task(cluster), TaskState.STARTING, **fields)
    cluster.alive.clear()
    cluster.round(30 * SECOND)
    shown = views.service_view(cluster.view, cluster.service())
    assert (shown.health, shown.problem.level, shown.problem.evidence) == ("degraded", "act", evidence)


def test_earlier_crash_does_not_hide_the_failing_check_of_the_next_task():
    cluster = ToyCluster()
    cluster.run()
    cluster.report(next_task(cluster), TaskState.FAILED, **CRASH)
    cluster.report(next_task(cluster), TaskState.STARTING, **CHECK)
    assert problem(cluster).evidence == ("no database", "health check: 404 Not Found")


@pytest.mark.parametrize("action", [FailureAction.PAUSE, FailureAction.ROLLBACK])
def test_failing_check_stays_after_the_progress_deadline_and_enters_the_history(action):
    cluster = updating(UpdateConfig(progress_deadline_ns=20 * SECOND, failure_action=action))
    cluster.report(next_task(cluster), TaskState.STARTING, **CHECK)
    nodes, cluster.alive = cluster.alive, set()
    cluster.round(30 * SECOND)
    if action is FailureAction.ROLLBACK:
        cluster.alive = nodes
        cluster.settle()
    assert (problem(cluster).expected, problem(cluster).evidence) == (False, CHECK_EVIDENCE)
    assert [one.last_lines for row in cluster.view.revisions.values() for one in row.evidence] == [CHECK_EVIDENCE]


def test_paused_update_keeps_a_log_after_the_task_that_paused_it_is_deleted():
    cluster = updating(MONITORED)
    first = next_task(cluster)
    for _ in range(8):
        cluster.report(next_task(cluster), TaskState.FAILED, **CRASH)
    assert first.id not in cluster.view.tasks
    assert (problem(cluster).kind, problem(cluster).evidence, problem(cluster).exit_code) == ("paused", ("no database",), 1)


def test_out_of_memory_kill_names_the_limit():
    cluster = ToyCluster()
    cluster.run(a_spec(limits=Resources(memory_bytes=16 << 20)))
    cluster.report(next_task(cluster), TaskState.FAILED, oom_kills=1, **CRASH)
    assert problem(cluster).memory_limit_bytes == 16 << 20
    assert "memory limit of 16" in problem(cluster).why
    assert "limits.memory" in problem(cluster).next


def test_replica_that_exits_with_0_is_explained_until_its_successor_is_stable():
    cluster = ToyCluster()
    cluster.run(wanted=settings(update=MONITORED))
    cluster.report(next_task(cluster), TaskState.COMPLETE, exit_code=0, last_lines=("forked",))
    cluster.until(cluster.running)
    assert (problem(cluster).exit_code, problem(cluster).evidence) == (0, ("forked",))
    cluster.settle()
    assert problem(cluster) is None


def test_job_that_keeps_running_shows_its_log():
    cluster = ToyCluster()
    cluster.run(wanted=settings(mode=ServiceMode.REPLICATED_JOB))
    cluster.report(next_task(cluster), TaskState.RUNNING, last_lines=("waiting for a lock",))
    assert (problem(cluster).evidence, problem(cluster).expected) == (("waiting for a lock",), True)


def test_job_without_a_suitable_node_says_so():
    cluster = ToyCluster()
    cluster.run(a_spec(placement=on("node.labels.gpu==yes")), settings(mode=ServiceMode.REPLICATED_JOB))
    assert problem(cluster).code == "schedule.constraints"
