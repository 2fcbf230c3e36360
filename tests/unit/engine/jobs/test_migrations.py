"""Tests that a migration runs to its end, can be stopped, and isn't run again by or after a rollback."""

import pytest
from msgspec.structs import replace

from stackd.base.time import MINUTE, SECOND
from stackd.engine.admit.inputs import ForceUpdate, RemoveStack, RollbackService, ScaleService, StartRun, StopRun
from stackd.engine.forecast import STOPPED, forecast
from stackd.engine.slots.jobs.attempts import PULL_PATIENCE
from stackd.engine.state.task_state import TaskState
from stackd.manager.views.services.runs import run_problems
from stackd.spec.stack import Dependency, ServiceMode
from tests.support.builders.dependencies import COMPLETED, JOB, a_job_spec, after
from tests.support.builders.engine import BAD, ENDING, TEST_USER, ToyCluster, a_node, a_spec, on, once, settings
from tests.support.builders.jobs import finished, next_minute, scheduled
from tests.unit.engine.jobs.migrations_support import attempts, release, result_of

pytestmark = pytest.mark.slow

SLOW = "never ends"
MIGRATE = {"name": "shop_migrate", "principal": TEST_USER}
WITH_DATABASE = replace(JOB, depends_on=(Dependency(service="db"),))


def migrating(nodes=1, **fields):
    """Return a cluster that runs v1, and the running migration of v2."""
    cluster = ToyCluster(nodes)
    release(cluster, "v1", **fields)
    cluster.settle()
    release(cluster, "v2", SLOW, **fields)
    cluster.until(lambda: cluster.running("shop_migrate"))
    return cluster, cluster.running("shop_migrate")[0]


def keeps_running(cluster, task):
    cluster.rounds(15)
    return task.id in cluster.view.tasks and cluster.state(task) is TaskState.RUNNING


@pytest.mark.parametrize("end", [TaskState.COMPLETE, TaskState.FAILED])
def test_only_the_newest_change_is_applied_after_the_running_attempt_and_nothing_is_retried(end):
    cluster, task = migrating()
    release(cluster, "v3")
    release(cluster, "v4", SLOW)
    cluster.new_leader()
    assert keeps_running(cluster, task)
    assert cluster.health("shop_migrate").message == "waits until the running attempt of shop_migrate has ended"
    cluster.report(task, end)
    cluster.rounds(15)
    assert (attempts(cluster), cluster.images()) == (["v1", "v2", "v4"], ["v1"])
    cluster.report(cluster.running("shop_migrate")[0], TaskState.COMPLETE)
    cluster.settle()
    assert cluster.images() == ["v4"]


@pytest.mark.parametrize("rounds", [9, 10, 11])
def test_change_replaces_a_migration_that_is_retried_without_delay(rounds):
    cluster = ToyCluster()
    cluster.run(a_spec(BAD), JOB)
    cluster.rounds(rounds)
    cluster.run(a_spec(ENDING), JOB)
    cluster.settle()


def test_failed_replica_is_not_retried_while_a_change_waits_for_another():
    cluster, _ = migrating(job=replace(JOB, replicas=2))
    first, second = cluster.running("shop_migrate")
    release(cluster, "v3")
    cluster.report(first, TaskState.FAILED)
    assert keeps_running(cluster, second)
    assert attempts(cluster).count("v2") == 2


def test_attempt_that_its_node_has_not_reported_yet_is_not_interrupted():
    cluster = ToyCluster()
    release(cluster, "v1", SLOW)
    (task,) = cluster.tasks("shop_migrate")
    release(cluster, "v2")
    assert keeps_running(cluster, task)


def test_attempt_that_waits_for_its_image_is_replaced():
    cluster = ToyCluster()
    release(cluster, "v1", SLOW)
    cluster.alive.clear()
    cluster.report(cluster.tasks("shop_migrate")[0], TaskState.PREPARING)
    release(cluster, "v2")
    cluster.round(PULL_PATIENCE)
    assert attempts(cluster) == ["v1", "v2"]


def test_change_does_not_wait_for_an_attempt_on_a_lost_node():
    cluster, task = migrating(nodes=2)
    release(cluster, "v3")
    cluster.crash(int(task.node_id[-1]))
    cluster.settle()
    assert attempts(cluster) == ["v1", "v2", "v3"]


def test_new_service_that_changes_while_it_waits_still_waits_for_an_indirect_migration():
    cluster, _ = migrating()
    for version in ("v2", "v3"):
        web = ("web", a_spec("v1"), after("migrate", COMPLETED))
        cluster.deploy(("migrate", a_job_spec("v2", SLOW), JOB), web, ("worker", a_spec(version), after("web")))
    cluster.rounds(10)
    assert not cluster.tasks("shop_worker")


def test_migration_of_each_deployment_runs_again_after_its_attempt():
    job = replace(JOB, each_deploy=True)
    cluster, task = migrating(job=job)
    release(cluster, "v3", SLOW, migration="v2", job=job)
    assert not release(cluster, "v3", SLOW, migration="v2", job=job).changed
    assert keeps_running(cluster, task)
    cluster.report(task, TaskState.COMPLETE)
    cluster.rounds(10)
    assert (attempts(cluster), cluster.images()) == (["v1", "v2", "v2"], ["v1"])


def test_smoke_test_that_nothing_awaits_is_replaced_at_once_and_stays_listed():
    cluster = ToyCluster()
    for version in ("v1", "v2"):
        cluster.deploy(("web", a_spec(version), settings()), ("smoke", a_spec(SLOW), replace(JOB, each_deploy=True)))
        cluster.rounds(15)
    assert [cluster.state(task) for task in cluster.tasks("shop_smoke")] == [TaskState.SHUTDOWN, TaskState.RUNNING]


@pytest.mark.parametrize(
    ("change", "successor"),
    [
        ({"name": "schema"}, "shop_schema"),
        ({"job": settings(mode=ServiceMode.GLOBAL_JOB)}, "shop_migrate"),
        ({"stack": "store", "prune": ("shop",)}, "store_migrate"),
    ],
)
@pytest.mark.parametrize("is_stopped", [False, True])
def test_removed_migration_finishes_with_its_database_before_its_successor_starts(change, successor, is_stopped):
    cluster, task = migrating(job=WITH_DATABASE, db="db1")
    (database,) = cluster.running("shop_db")
    release(cluster, "v3", **change)
    assert keeps_running(cluster, task)
    assert keeps_running(cluster, database)
    assert not cluster.tasks(successor)
    cluster.submit(StopRun(**MIGRATE)) if is_stopped else cluster.report(task, TaskState.FAILED)
    cluster.settle()
    assert attempts(cluster, successor) == ["v3"]
    assert not cluster.view.removed_services()


@pytest.mark.parametrize("change", [{"name": "schema"}, {"stack": "store", "prune": ("shop",)}])
def test_stack_rm_stops_a_removed_migration_that_was_left_to_finish(change):
    cluster, task = migrating()
    release(cluster, "v3", **change)
    cluster.submit(RemoveStack(name="shop", principal=TEST_USER))
    assert not keeps_running(cluster, task)


def test_migration_that_is_removed_and_added_again_keeps_its_attempt():
    cluster, task = migrating()
    cluster.run(a_spec("v1"))
    release(cluster, "v2", SLOW)
    assert keeps_running(cluster, task)
    assert attempts(cluster) == ["v1", "v2"]


@pytest.mark.parametrize("end", [TaskState.COMPLETE, TaskState.FAILED])
def test_update_of_the_database_waits_for_the_running_attempt_only(end):
    cluster, task = migrating(job=WITH_DATABASE, db="db1")
    release(cluster, "v2", SLOW, job=WITH_DATABASE, db="db2")
    cluster.rounds(15)
    assert cluster.images("shop_db") == ["db1"]
    cluster.report(task, end)
    cluster.until(lambda: cluster.images("shop_db") == ["db2"])


@pytest.mark.parametrize(
    "command",
    [
        ForceUpdate(**MIGRATE),
        ScaleService(**MIGRATE, replicas=0),
        RemoveStack(name="shop", principal=TEST_USER),
        StopRun(**MIGRATE),
    ],
)
def test_explicit_command_ends_a_migration_that_holds_up_a_change(command):
    cluster, task = migrating()
    release(cluster, "v3")
    cluster.submit(command)
    assert not keeps_running(cluster, task)
    cluster.settle()


@pytest.mark.parametrize("interrupts", [False, True])
def test_rollback_of_the_job_waits_unless_it_comes_from_the_docker_api(interrupts):
    cluster, task = migrating()
    cluster.submit(RollbackService(**MIGRATE, interrupts=interrupts))
    assert keeps_running(cluster, task) is not interrupts


def test_cancelling_a_queued_migration_cancels_the_update_that_needs_it():
    cluster, task = migrating()
    release(cluster, "v3")
    cluster.submit(RollbackService(**MIGRATE))
    cluster.report(task, TaskState.COMPLETE)
    cluster.settle()
    assert cluster.images() == ["v1"]


def test_stopped_migration_fails_its_release_stays_listed_and_can_be_run_again():
    cluster, task = migrating()
    cluster.submit(StopRun(**MIGRATE))
    cluster.rounds(15)
    assert (cluster.state(task), attempts(cluster), cluster.images()) == (TaskState.SHUTDOWN, ["v1", "v2"], ["v1"])
    assert cluster.health("shop_migrate").message == f"shop_migrate did not complete: stopped by {TEST_USER.name}"
    assert [row.state for row in cluster.view.revisions.values()] == ["converged", "failed"]
    cluster.submit(StartRun(**MIGRATE))
    cluster.until(lambda: cluster.running("shop_migrate"))


def test_timeout_survives_a_new_leader_and_a_longer_one_runs_the_job_again():
    cluster, task = migrating(job=replace(JOB, job_timeout_ns=MINUTE))
    cluster.new_leader()
    cluster.round(50 * SECOND)
    assert keeps_running(cluster, task)
    cluster.round(10 * SECOND)
    assert not keeps_running(cluster, task)
    assert cluster.health("shop_migrate") == ("failed", False, "shop_migrate did not complete: timed out after 1m0s")
    release(cluster, "v2", SLOW, job=replace(JOB, job_timeout_ns=5 * MINUTE))
    assert attempts(cluster) == ["v1", "v2", "v2"]


@pytest.mark.parametrize("change", [None, {}, {"name": "schema"}])
def test_migration_that_holds_up_a_change_past_the_deadline_is_a_problem_but_no_failure(change):
    cluster, _ = migrating()
    if change is not None:
        release(cluster, "v3", **change)
    assert not list(run_problems(cluster.view, cluster.now))
    cluster.round(11 * MINUTE)
    (problem,) = run_problems(cluster.view, cluster.now)
    assert "stackd run --stop shop_migrate" in problem.other_steps[0]
    assert list(cluster.view.revisions.values())[-1].state == "rolling"


@pytest.mark.parametrize("end", [TaskState.COMPLETE, TaskState.FAILED])
def test_rollback_drops_a_queued_migration_and_lets_the_running_one_finish(end):
    cluster, task = migrating()
    release(cluster, "v3")
    rollback = release(cluster, "v1", back_from="v3")
    assert keeps_running(cluster, task)
    assert result_of(cluster, rollback) == "converged"
    cluster.report(task, end)
    cluster.settle()
    assert (attempts(cluster), cluster.images()) == (["v1", "v2"], ["v1"])


def with_broken_second_release():
    """Return a cluster in which the migration of v2 has completed, but its `web` has never worked."""
    cluster = ToyCluster()
    release(cluster, "v1")
    cluster.settle()
    deploy_broken_web(cluster)
    return cluster


def deploy_broken_web(cluster, **fields):
    web = ("web", a_spec(BAD), after("migrate", COMPLETED))
    cluster.deploy(("migrate", a_job_spec("v2", ENDING), JOB), web, label="v2", **fields)
    cluster.rounds(30)


def test_rollback_to_a_release_that_never_worked_drops_a_queued_migration_and_repeats_no_older_one():
    cluster = with_broken_second_release()
    release(cluster, "v3", SLOW)
    cluster.until(lambda: cluster.running("shop_migrate"))
    release(cluster, "v4")
    deploy_broken_web(cluster, back_from="v4")
    cluster.report(cluster.running("shop_migrate")[0], TaskState.COMPLETE)
    cluster.rounds(15)
    assert attempts(cluster) == ["v1", "v2", "v3"]


def test_second_rollback_repeats_no_migration_that_a_failed_release_had_completed():
    cluster = with_broken_second_release()
    release(cluster, "v3", BAD)
    cluster.rounds(30)
    release(cluster, "v1", back_from="v3")
    cluster.settle()
    ran = attempts(cluster)
    deploy_broken_web(cluster, back_from="v1")
    assert attempts(cluster) == ran


def test_rollback_to_a_release_whose_migration_was_only_queued_runs_it_first():
    cluster, task = migrating()
    release(cluster, "v3")
    release(cluster, "v4")
    release(cluster, "v3", back_from="v4")
    cluster.report(task, TaskState.COMPLETE)
    cluster.settle()
    assert (attempts(cluster), cluster.images()) == (["v1", "v2", "v3"], ["v3"])


def rolled_back(image, job=JOB):
    cluster = ToyCluster()
    release(cluster, "v1", job=job)
    cluster.settle()
    release(cluster, "v2", image, job=job)
    cluster.rounds(30)
    ran = attempts(cluster)
    release(cluster, "v1", job=job, back_from="v2")
    cluster.settle()
    return cluster, ran


@pytest.mark.parametrize("image", [ENDING, BAD])
def test_commits_after_a_rollback_do_not_run_the_restored_migration(image):
    cluster, ran = rolled_back(image)
    assert not release(cluster, "v1", label="git revert").changed
    release(cluster, "hotfix", migration="v1")
    cluster.settle()
    assert (attempts(cluster), cluster.images()) == (ran, ["hotfix"])


@pytest.mark.parametrize(("image", "runs_again"), [(ENDING, False), (BAD, True)])
@pytest.mark.parametrize("back_from", ["", "v3"])
def test_return_to_the_rolled_back_release_runs_its_migration_only_if_it_had_not_completed(image, runs_again, back_from):
    cluster, ran = rolled_back(image)
    release(cluster, "v2", image, back_from=back_from)
    cluster.rounds(30)
    assert (attempts(cluster) != ran, cluster.images()) == (runs_again, ["v1" if runs_again else "v2"])


def test_rollback_does_not_run_a_migration_that_the_undone_release_had_renamed():
    cluster = ToyCluster()
    for version, fields in (("v1", {}), ("v2", {"name": "schema"}), ("v1", {"back_from": "v2"})):
        reply = release(cluster, version, **fields)
        cluster.settle()
    assert (attempts(cluster), cluster.images(), result_of(cluster, reply)) == ([], ["v1"], "converged")


def test_plan_says_that_a_removed_migration_completes_first_however_short_its_timeout():
    cluster, task = migrating(job=replace(JOB, job_timeout_ns=2 * SECOND))
    command = cluster.deployment(("web", a_spec("v1"), settings()))
    plan = forecast(cluster.store.fork(), [command], cluster.now)
    assert "running attempt" in plan.waits[task.service_id]
    assert [(one.action, one.reason) for one in plan.moments] == [(STOPPED, "it has completed")]


def test_restored_global_job_runs_on_a_node_that_joins_later():
    cluster, ran = rolled_back(ENDING, settings(mode=ServiceMode.GLOBAL_JOB))
    cluster.put(replace(a_node(2), created_at=cluster.now + 1))
    cluster.join(2)
    cluster.settle()
    assert attempts(cluster) == [*ran, "v1"]


def test_restored_job_runs_when_it_is_scaled_to_zero_and_back():
    cluster, ran = rolled_back(ENDING)
    for replicas in (0, 1):
        cluster.submit(ScaleService(**MIGRATE, replicas=replicas))
    assert attempts(cluster) == [*ran, "v1"]


@pytest.mark.parametrize("broken", [a_spec(ENDING, restart=once(), placement=on("node.labels.disk == sdd")), a_spec(BAD)])
def test_change_replaces_a_scheduled_run_that_has_no_node_or_keeps_failing(broken):
    cluster = ToyCluster()
    cluster.run(broken, scheduled())
    next_minute(cluster)
    cluster.rounds(10)
    cluster.run(a_spec(ENDING, restart=once()), scheduled())
    assert finished(cluster).result == "completed"
