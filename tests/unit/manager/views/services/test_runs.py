"""Tests of what users see of jobs on a schedule: their runs, their health and their problems."""

from __future__ import annotations

from stackd.base.time import MINUTE
from stackd.cli.render.runs import last_run, next_run
from stackd.engine.admit.inputs import PauseService, ScaleService
from stackd.engine.state.task_state import TaskState
from stackd.manager.notify.topics import topics_of
from stackd.manager.views.services.listing import service_view
from stackd.manager.views.services.runs import run_problems
from stackd.spec.stack import Dependency, DependencyCondition, ServiceMode
from stackd.spec.stack.run import RunSettings
from tests.support.builders.engine import FLAPPING, TEST_USER, ToyCluster, a_spec, on, once, settings
from tests.support.builders.jobs import finished, next_minute, scheduled, with_job


def problems(cluster: ToyCluster) -> list[tuple[str, str]]:
    return [(one.level, one.kind) for one in run_problems(cluster.view, cluster.now)]


def columns(cluster: ToyCluster) -> tuple[str, str]:
    runs = service_view(cluster.view, cluster.service()).runs
    assert runs is not None
    return last_run(runs, cluster.now), next_run(runs, cluster.now)


def test_service_list_shows_the_last_and_the_next_run() -> None:
    cluster = with_job()
    assert columns(cluster) == ("never", "in 40 seconds")
    next_minute(cluster)
    finished(cluster)
    cluster.round(5 * MINUTE)
    assert columns(cluster) == ("completed in 0.4s, 5 minutes ago", "now")
    cluster.submit(PauseService(name="shop_web", principal=TEST_USER))
    assert columns(cluster)[1] == "paused"
    assert problems(cluster) == [("know", "schedule-paused")]
    assert service_view(cluster.view, cluster.service()).health == "healthy"


def test_failed_job_run_is_reported_with_its_last_log_lines_until_a_run_succeeds() -> None:
    cluster = with_job("slow")
    next_minute(cluster)
    cluster.until(lambda: bool(cluster.running()))
    cluster.report(cluster.running()[0], TaskState.FAILED, error="exit 3", last_lines=("KeyError",))
    next_minute(cluster)
    cluster.until(lambda: bool(cluster.running()))
    (topic,) = topics_of(cluster.view, run_problems(cluster.view, cluster.now))
    assert (topic.is_urgent, topic.news.why, topic.news.evidence) == (True, "exit 3", ("KeyError",))
    shown = service_view(cluster.view, cluster.service())
    assert (shown.health, shown.converged) == ("degraded", True)
    cluster.report(cluster.running()[0], TaskState.COMPLETE)
    assert problems(cluster) == []


def test_second_consecutive_skipped_run_of_a_scheduled_job_is_reported_as_a_problem() -> None:
    cluster = with_job("slow")
    next_minute(cluster)
    next_minute(cluster)
    assert problems(cluster) == []
    next_minute(cluster)
    assert problems(cluster) == [("act", "run-overlap")]


def test_job_run_that_is_retried_endlessly_is_reported_as_a_problem() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(FLAPPING), scheduled())
    next_minute(cluster)
    cluster.until(lambda: problems(cluster) == [("act", "run-retried")])


def test_job_run_that_no_node_can_take_is_reported() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec(placement=on("node.labels.disk == tape")), scheduled())
    next_minute(cluster)
    assert problems(cluster) == [("know", "run-waiting")]


def test_job_schedule_with_a_time_zone_unknown_to_the_leader_is_reported_as_a_problem() -> None:
    run = RunSettings(schedule="@daily", time_zone="Mars/Olympus")
    cluster = with_job(wanted=settings(mode=ServiceMode.REPLICATED_JOB, run=run))
    assert problems(cluster) == [("act", "schedule")]
    assert columns(cluster) == ("never", "unknown")


def waiting_for_a_migration() -> ToyCluster:
    cluster = ToyCluster()
    job = scheduled(depends_on=(Dependency(service="migrate", condition=DependencyCondition.COMPLETED),))
    migration = ("migrate", a_spec("slow", restart=once()), settings(mode=ServiceMode.REPLICATED_JOB))
    cluster.deploy(migration, ("web", a_spec(), job))
    next_minute(cluster)
    cluster.until(lambda: bool(cluster.running("shop_migrate")))
    assert problems(cluster) == []
    return cluster


def test_job_run_blocked_by_a_failed_migration_is_reported_at_once() -> None:
    cluster = waiting_for_a_migration()
    cluster.report(cluster.running("shop_migrate")[0], TaskState.FAILED, error="exit 3")
    (problem,) = run_problems(cluster.view, cluster.now)
    assert (problem.kind, problem.why) == ("run-blocked", "waits until shop_migrate has completed (0 of 1)")
    assert service_view(cluster.view, cluster.service()).health == "degraded"


def test_job_run_that_waits_long_for_a_dependency_is_reported_as_a_problem() -> None:
    cluster = waiting_for_a_migration()
    cluster.round(20 * MINUTE)
    assert ("act", "run-blocked") in problems(cluster)


def test_schedule_that_lags_the_wall_clock_is_reported() -> None:
    cluster = with_job()
    assert [one.kind for one in run_problems(cluster.view, cluster.now + 60 * MINUTE)] == ["schedule-late"]


def test_schedule_of_a_job_without_replicas_is_reported() -> None:
    cluster = with_job()
    cluster.submit(ScaleService(name="shop_web", replicas=0, principal=TEST_USER))
    assert problems(cluster) == [("know", "schedule-paused")]
