"""Tests of jobs that run on a schedule or by hand: starts, overlaps, timeouts, results and deployments during a run."""

from __future__ import annotations

from typing import Any

import pytest

from stackd.base.time import MINUTE, SECOND, Instant
from stackd.engine.admit.inputs import (
    ForceUpdate,
    FullPass,
    PauseService,
    RollbackService,
    ScaleService,
    ScheduledTime,
    StartRun,
    StopRun,
)
from stackd.engine.orchestrate.triggered_jobs import FAILED_RUNS_KEPT
from stackd.engine.state.model.runs import RunResult
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import RevisionState
from stackd.spec.stack import Dependency, DependencyCondition, RestartPolicy, ServiceMode, ServiceSettings
from tests.support.builders.engine import ENDING, FLAPPING, TEST_USER, ToyCluster, a_spec, on, once, settings
from tests.support.builders.jobs import code_of, finished, next_minute, runs, scheduled, with_job

JOB = "shop_web"
BY_HAND = StartRun(name=JOB, principal=TEST_USER)


def revision_states(cluster: ToyCluster) -> set[RevisionState]:
    return {row.state for row in cluster.view.revisions.values()}


def test_deploying_a_scheduled_job_converges_without_starting_a_run() -> None:
    cluster = with_job()
    cluster.run(a_spec("v2"), scheduled())
    cluster.rounds(3)
    assert cluster.tasks() == []
    assert revision_states(cluster) == {RevisionState.CONVERGED}


def test_scheduled_time_starts_one_run_however_often_it_is_reported() -> None:
    cluster = with_job()
    due = next_minute(cluster)
    assert (finished(cluster).result, finished(cluster).due) == (RunResult.COMPLETED, due.due)
    cluster.restore()
    cluster.submit(due)
    assert len(cluster.tasks()) == 1


@pytest.mark.parametrize("offset", [-MINUTE, MINUTE], ids=["before the deployment", "in the future"])
def test_scheduled_job_does_not_run_before_its_time_is_due(offset: int) -> None:
    cluster = with_job()
    cluster.submit(ScheduledTime(service=cluster.service().id, due=Instant(cluster.now + offset)))
    assert cluster.tasks() == []


def test_changing_a_jobs_schedule_starts_no_runs_for_past_times() -> None:
    cluster = with_job(wanted=scheduled("@monthly"))
    cluster.round(5 * MINUTE)
    cluster.run(a_spec(ENDING, restart=once()), scheduled())
    cluster.submit(ScheduledTime(service=cluster.service().id, due=Instant(cluster.now - MINUTE)))
    assert cluster.tasks() == []


def test_scheduled_times_during_a_jobs_run_are_skipped_with_an_event() -> None:
    cluster = with_job("slow")
    for _ in range(3):
        next_minute(cluster)
    assert (len(cluster.tasks()), runs(cluster).skipped, cluster.event_kinds().count("job.skipped")) == (1, 2, 2)
    assert code_of(cluster.submit(BY_HAND)) == "run.in_progress"


def test_deployment_during_a_run_converges_at_once_and_applies_to_the_next_run() -> None:
    cluster = with_job("slow")
    cluster.submit(BY_HAND)
    cluster.until(lambda: bool(cluster.running()))
    cluster.run(a_spec("v2", restart=once()), scheduled())
    cluster.submit(ScaleService(name=JOB, replicas=2, principal=TEST_USER))
    cluster.rounds(3)
    assert cluster.images() == ["slow"]
    assert revision_states(cluster) == {RevisionState.CONVERGED}
    cluster.report(cluster.running()[0], TaskState.COMPLETE)
    assert finished(cluster).result is RunResult.COMPLETED
    assert len(cluster.tasks()) == 1
    next_minute(cluster)
    cluster.until(lambda: cluster.images() == ["v2", "v2"])


def test_failed_job_run_keeps_its_exit_code_and_log_lines_and_does_not_fail_a_later_deployment() -> None:
    cluster = with_job("slow")
    next_minute(cluster)
    cluster.until(lambda: bool(cluster.running()))
    cluster.report(cluster.running()[0], TaskState.FAILED, error="exit 3", exit_code=3, last_lines=("KeyError",))
    last = finished(cluster)
    assert (last.result, last.message, last.exit_code, last.last_lines) == (RunResult.FAILED, "exit 3", 3, ("KeyError",))
    cluster.deploy(("web", a_spec("slow", restart=once()), scheduled()), ("api", a_spec(), settings()))
    cluster.settle()
    assert len(cluster.tasks()) == 1
    assert revision_states(cluster) == {RevisionState.CONVERGED}


def test_job_run_is_retried_according_to_its_restart_policy() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(FLAPPING, restart=RestartPolicy(delay_ns=0, max_attempts=2)), scheduled())
    cluster.submit(BY_HAND)
    assert finished(cluster).result is RunResult.FAILED
    assert len(cluster.tasks()) == 3


def test_timeout_stops_a_job_run_after_a_leader_change_and_the_run_is_not_retried() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec("slow"), scheduled(timeout_ns=5 * SECOND))
    cluster.submit(BY_HAND)
    cluster.until(lambda: bool(cluster.running()))
    cluster.new_leader()
    last = finished(cluster)
    assert (last.result, last.message) == (RunResult.TIMED_OUT, "timed out after 5.0s")
    assert runs(cluster).failed == (last,)
    assert [cluster.state(task) for task in cluster.tasks()] == [TaskState.SHUTDOWN]


def test_stopped_job_run_is_not_finished_until_its_task_has_stopped() -> None:
    cluster = with_job("slow")
    cluster.submit(BY_HAND)
    cluster.until(lambda: bool(cluster.running()))
    assert code_of(cluster.submit(StopRun(name=JOB, principal=TEST_USER, iteration=99))) == "run.none"
    cluster.submit(StopRun(name=JOB, principal=TEST_USER))
    assert code_of(cluster.submit(BY_HAND)) == "run.in_progress"
    assert (finished(cluster).result, finished(cluster).message) == (RunResult.STOPPED, "stopped by somebody")


def test_job_run_fails_if_its_node_is_lost() -> None:
    cluster = with_job("slow")
    cluster.submit(BY_HAND)
    cluster.until(lambda: bool(cluster.running()))
    cluster.crash(1)
    assert (finished(cluster).result, finished(cluster).message) == (RunResult.FAILED, "the node is down")


@pytest.mark.parametrize("mode", [ServiceMode.REPLICATED_JOB, ServiceMode.GLOBAL_JOB])
def test_waiting_change_does_not_repeat_a_run_that_was_lost_and_has_no_retries(mode) -> None:
    cluster = with_job("slow", scheduled(mode=mode))
    cluster.submit(BY_HAND)
    cluster.until(lambda: bool(cluster.running()))
    cluster.run(a_spec("v2", restart=once()), scheduled(mode=mode))
    cluster.crash(1)
    assert finished(cluster).result is RunResult.FAILED
    assert cluster.event_kinds().count("job.started") == 1
    assert cluster.service().next is None


def test_paused_schedule_starts_no_runs_and_does_not_catch_up_when_resumed() -> None:
    cluster = with_job()
    cluster.submit(PauseService(name=JOB, principal=TEST_USER))
    missed = next_minute(cluster)
    cluster.submit(PauseService(name=JOB, principal=TEST_USER, resume=True), missed)
    assert cluster.tasks() == []
    next_minute(cluster)
    assert len(cluster.tasks()) == 1


def test_job_run_waits_for_a_migration_and_then_uses_the_newest_spec() -> None:
    cluster = ToyCluster()
    after_migration = scheduled(depends_on=(Dependency(service="migrate", condition=DependencyCondition.COMPLETED),))
    migration = ("migrate", a_spec("slow"), settings(mode=ServiceMode.REPLICATED_JOB))
    cluster.deploy(migration, ("web", a_spec("v1"), after_migration))
    cluster.submit(BY_HAND)
    cluster.deploy(migration, ("web", a_spec("v2"), after_migration))
    cluster.until(lambda: bool(cluster.running("shop_migrate")))
    assert cluster.tasks() == []
    cluster.report(cluster.running("shop_migrate")[0], TaskState.COMPLETE)
    cluster.until(lambda: cluster.images() == ["v2"])


def test_dependency_on_a_triggered_job_is_refused() -> None:
    dependent = ("api", a_spec(), settings(depends_on=(Dependency(service="web"),)))
    assert code_of(ToyCluster().deploy(("web", a_spec(), scheduled()), dependent)) == "spec.dependency.triggered"


def test_run_of_a_global_job_waits_for_the_nodes_to_register_with_a_new_leader() -> None:
    cluster = with_job(wanted=scheduled(mode=ServiceMode.GLOBAL_JOB), nodes=2)
    cluster.submit(FullPass(), BY_HAND)
    cluster.join(1)
    cluster.rounds(8)
    assert runs(cluster).current is not None
    cluster.join(2)
    assert finished(cluster).result is RunResult.COMPLETED
    cluster.join(3)
    assert len(cluster.tasks()) == 2


def test_run_of_a_global_job_fails_without_an_eligible_node() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(placement=on("node.labels.disk == tape")), scheduled(mode=ServiceMode.GLOBAL_JOB))
    cluster.submit(BY_HAND)
    assert finished(cluster).result is RunResult.FAILED


def test_smoke_test_that_gets_a_schedule_while_it_runs_keeps_running() -> None:
    cluster = with_job("slow", settings(mode=ServiceMode.REPLICATED_JOB, each_deploy=True))
    cluster.until(lambda: bool(cluster.running()))
    cluster.run(a_spec("v2"), scheduled())
    next_minute(cluster)
    assert (cluster.images(), runs(cluster).skipped) == (["slow"], 1)


def test_rollback_of_a_revision_reverts_a_triggered_job() -> None:
    cluster = with_job("v2")
    cluster.run(a_spec("v1"), scheduled(), back_from="bad")
    cluster.submit(BY_HAND)
    cluster.until(lambda: cluster.images() == ["v1"])


def test_ordinary_job_can_be_run_again_by_hand() -> None:
    cluster = with_job(wanted=settings(mode=ServiceMode.REPLICATED_JOB))
    assert code_of(cluster.submit(BY_HAND)) == "run.in_progress"
    cluster.settle()
    cluster.submit(BY_HAND)
    cluster.settle()
    assert [cluster.state(task) for task in cluster.tasks()] == [TaskState.COMPLETE] * 2


@pytest.mark.parametrize(
    ("wanted", "command", "code"),
    [
        (settings(), BY_HAND, "run.not_job"),
        (scheduled(replicas=0), BY_HAND, "run.no_replicas"),
        (scheduled(), ForceUpdate(name=JOB, principal=TEST_USER), "run.forced"),
        (scheduled(""), PauseService(name=JOB, principal=TEST_USER), "service.pause.none"),
    ],
)
def test_job_command_is_refused_for_the_wrong_kind_of_service(wanted: ServiceSettings, command: Any, code: str) -> None:
    assert code_of(with_job(wanted=wanted).submit(command)) == code


def test_rollback_of_a_job_waits_for_the_end_of_its_run() -> None:
    cluster = with_job(wanted=settings(mode=ServiceMode.REPLICATED_JOB))
    cluster.settle()
    cluster.run(a_spec("slow"), scheduled())
    cluster.submit(BY_HAND)
    cluster.until(lambda: bool(cluster.running()))
    (task,) = cluster.running()
    cluster.submit(RollbackService(name=JOB, principal=TEST_USER))
    cluster.rounds(3)
    assert cluster.live() == [task]
    cluster.report(task, TaskState.COMPLETE)
    cluster.until(lambda: not cluster.service().is_triggered)


def test_scaling_a_job_back_during_its_run_cancels_the_queued_scaling() -> None:
    cluster = with_job("slow")
    cluster.submit(BY_HAND)
    cluster.until(lambda: bool(cluster.running()))
    for replicas in (0, 1):
        cluster.submit(ScaleService(name=JOB, replicas=replicas, principal=TEST_USER))
    assert cluster.service().submitted.settings.replicas == 1


def test_job_remembers_its_latest_failed_runs_after_their_tasks_are_gone() -> None:
    cluster = with_job("slow")
    failed_tasks = []
    for number, state in enumerate([TaskState.FAILED] * (FAILED_RUNS_KEPT + 1) + [TaskState.COMPLETE] * 6):
        cluster.submit(BY_HAND)
        cluster.until(lambda: bool(cluster.running()))
        (task,) = cluster.running()
        cluster.report(task, state, last_lines=(f"output {number}",))
        if finished(cluster).has_failed:
            failed_tasks.append(((task.id,), (f"output {number}",)))
    cluster.restore()
    assert [(run.failed_tasks, run.last_lines) for run in runs(cluster).failed] == failed_tasks[1:]
    assert runs(cluster).failed[-1].failed_tasks[0] not in cluster.view.tasks
