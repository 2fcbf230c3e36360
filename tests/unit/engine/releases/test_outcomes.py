"""Tests of the stored outcome of a service's change, and of its progress deadline."""

from __future__ import annotations

from itertools import permutations

import pytest
from msgspec.structs import replace

from stackd.base.time import SECOND
from stackd.engine.admit.inputs import PutSource, RemoveService, RollbackService, ScaleService
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.state.model import Source
from stackd.engine.state.model.outcomes import CauseKind, OutcomeState
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import NodeCondition, SourceKind
from stackd.spec.stack import (
    FailureAction,
    Healthcheck,
    Mount,
    MountType,
    Placement,
    RestartPolicy,
    ServiceMode,
    UpdateConfig,
)
from tests.support.builders.dependencies import COMPLETED, JOB, STARTED, a_job_spec, after
from tests.support.builders.engine import BAD, ENDING, FLAPPING, TEST_USER, ToyCluster, a_spec, on, once, settings
from tests.unit.engine.releases.outcomes_support import outcome, wait
from tests.unit.engine.releases.revision_results_support import states
from tests.unit.engine.sources.moved_sources_support import INFRA

pytestmark = pytest.mark.slow

BRIEF = UpdateConfig(monitor_ns=3 * SECOND, progress_deadline_ns=20 * SECOND)
ONE = settings(update=BRIEF)
BRIEF_JOB = replace(JOB, update=BRIEF)


def crash_for(cluster, seconds, name="shop_web"):
    """Let time pass while each task of a service crashes as soon as it runs."""
    for _ in range(seconds):
        wait(cluster, 1)
        for task in cluster.running(name):
            cluster.report(task, TaskState.FAILED, error="no database", exit_code=1)


def release(cluster, label, *services):
    cluster.now += 1
    cluster.deploy(*services, source="infra", label=label, reverts=True)


def with_container(spec, **fields):
    return replace(spec, container=replace(spec.container, **fields))


@pytest.mark.parametrize("image", [FLAPPING, ENDING])
@pytest.mark.parametrize("mode", [ServiceMode.REPLICATED, ServiceMode.GLOBAL])
def test_new_service_that_keeps_exiting_fails_at_its_deadline_and_not_before(image, mode):
    cluster = ToyCluster()
    cluster.run(a_spec(image), settings(3, update=BRIEF, mode=mode))
    wait(cluster, 19)
    assert states(cluster) == ["rolling"]
    wait(cluster, 3)
    assert (states(cluster), outcome(cluster).cause.kind) == (["failed"], CauseKind.DEADLINE)


def test_failed_creation_keeps_restarting_and_converges_when_it_recovers():
    cluster = ToyCluster()
    cluster.run(a_spec(), ONE)
    crash_for(cluster, 25)
    assert "no database" in outcome(cluster).cause.message
    cluster.rounds(20, 10 * SECOND)
    assert (states(cluster), outcome(cluster).cause) == (["converged"], None)


def test_service_that_has_recovered_but_is_still_monitored_at_its_deadline_does_not_fail():
    cluster = ToyCluster()
    cluster.run(a_spec(), ONE)
    crash_for(cluster, 12)
    wait(cluster, 12)
    assert states(cluster) == ["rolling"]
    cluster.rounds(10, 10 * SECOND)
    assert states(cluster) == ["converged"]
    assert "revision.failed" not in cluster.event_kinds()


def test_first_start_period_does_not_use_up_the_deadline():
    cluster = ToyCluster()
    cluster.run(with_container(a_spec(FLAPPING), healthcheck=Healthcheck(test=("CMD", "x"), start_period_ns=15 * SECOND)), ONE)
    wait(cluster, 34)
    assert states(cluster) == ["rolling"]
    wait(cluster, 3)
    assert states(cluster) == ["failed"]


def test_each_replica_that_starts_moves_the_deadline():
    cluster = ToyCluster()
    cluster.run(a_spec(), settings(3, update=BRIEF))
    cluster.alive.clear()
    for task in cluster.live()[:2]:
        wait(cluster, 15)
        cluster.report(task, TaskState.RUNNING)
    wait(cluster, 19)
    assert states(cluster) == ["rolling"]
    wait(cluster, 1)
    assert states(cluster) == ["failed"]


def test_time_without_a_leader_does_not_use_up_the_deadline():
    cluster = ToyCluster()
    cluster.run(a_spec(), ONE)
    cluster.now += 60 * SECOND
    cluster.new_leader()
    assert states(cluster) == ["rolling"]


def test_lost_node_restarts_the_deadline_only_once_without_progress():
    cluster = ToyCluster(nodes=3)
    cluster.alive.clear()
    cluster.run(a_spec(), settings(3, update=BRIEF))
    for number in (1, 2):
        wait(cluster, 15)
        cluster.crash(number)
    wait(cluster, 4)
    assert states(cluster) == ["rolling"]
    wait(cluster, 2)
    assert states(cluster) == ["failed"]


def test_deadline_of_zero_waits_forever():
    cluster = ToyCluster()
    cluster.run(a_spec(), settings(update=UpdateConfig(progress_deadline_ns=0)))
    cluster.alive.clear()
    cluster.rounds(3, 3600 * SECOND)
    assert states(cluster) == ["rolling"]


def test_running_job_uses_up_neither_its_own_deadline_nor_that_of_its_dependent():
    cluster = ToyCluster()
    cluster.deploy(("migrate", a_spec(), BRIEF_JOB), ("web", a_spec(), after("migrate", COMPLETED, update=BRIEF)))
    for state in (TaskState.FAILED, TaskState.COMPLETE):
        wait(cluster, 40)
        assert outcome(cluster).state is OutcomeState.WAITING
        cluster.report(cluster.running("shop_migrate")[0], state)
    wait(cluster, 10)
    assert states(cluster) == ["converged"]
    assert "revision.failed" not in cluster.event_kinds()


def test_job_that_is_retried_without_limit_fails_and_so_do_its_dependents():
    cluster = ToyCluster()
    migration = ("migrate", a_spec(FLAPPING, restart=RestartPolicy(delay_ns=5 * SECOND)), BRIEF_JOB)
    release(cluster, "one", ("app", a_spec(), after("web", STARTED)), migration, ("web", a_spec(), after("migrate", COMPLETED)))
    wait(cluster, 30)
    assert {outcome(cluster, name).cause.kind for name in ("shop_app", "shop_web")} == {CauseKind.DEPENDENCY}
    assert latest_revision(cluster.view, "infra").cause.service == "shop_migrate"


def test_wait_for_a_condition_that_cannot_come_true_ends_at_the_deadline():
    cluster = ToyCluster()
    cluster.deploy(("db", a_spec(), ONE), ("web", a_spec(), after("db", COMPLETED, update=BRIEF)))
    wait(cluster, 30)
    assert states(cluster) == ["failed"]
    assert "shop_db has completed" in outcome(cluster).cause.message


def test_scaling_beyond_the_nodes_fails_at_the_deadline():
    cluster = ToyCluster()
    cluster.run(a_spec(placement=Placement(max_per_node=1)), ONE)
    wait(cluster, 10)
    cluster.submit(ScaleService(name="shop_web", replicas=2, principal=TEST_USER))
    wait(cluster, 20)
    assert outcome(cluster).cause.kind is CauseKind.NO_NODE


def test_stalled_update_that_continues_on_failure_still_ends_its_revision():
    cluster, stubborn = ToyCluster(), settings(update=replace(BRIEF, failure_action=FailureAction.CONTINUE))
    cluster.run(a_spec(), stubborn)
    wait(cluster, 10)
    cluster.alive.clear()
    cluster.run(a_spec("v2"), stubborn)
    wait(cluster, 25)
    assert states(cluster) == ["converged", "failed"]


def test_outcome_is_deleted_with_its_service():
    cluster = ToyCluster()
    cluster.run()
    assert len(cluster.view.outcomes) == 1
    cluster.submit(RemoveService(name="shop_web", principal=TEST_USER))
    assert len(cluster.view.outcomes) == 0


def test_result_does_not_depend_on_the_names_of_the_services():
    careful, found = settings(update=replace(BRIEF, failure_action=FailureAction.ROLLBACK)), set()
    for db, web in permutations("ab"):
        cluster = ToyCluster()
        for images in (("v1", "v1"), (FLAPPING, "v2")):
            cluster.deploy(*sorted([(db, a_spec(images[0]), careful), (web, a_spec(images[1]), after(db))]))
            wait(cluster, 20)
        found.add(tuple(states(cluster)))
    assert found == {("converged", "failed")}


def test_commit_that_repairs_the_cause_of_an_unchanged_services_crashes_does_not_fail():
    cluster = ToyCluster()
    release(cluster, "one", ("db", a_spec("v1"), ONE), ("web", a_spec(), ONE))
    crash_for(cluster, 25)
    release(cluster, "two", ("db", a_spec("v2"), ONE), ("web", a_spec(), ONE))
    crash_for(cluster, 12)
    wait(cluster, 120)
    assert states(cluster) == ["failed", "converged"]
    assert cluster.event_kinds().count("revision.failed") == 1


def test_revert_of_a_failed_creation_removes_the_service_and_keeps_its_volume():
    cluster = ToyCluster()
    worker = with_container(a_spec(FLAPPING), mounts=(Mount(type=MountType.VOLUME, source="shop_data", target="/data"),))
    release(cluster, "one", ("web", a_spec("v1"), ONE))
    wait(cluster, 10)
    release(cluster, "two", ("web", a_spec("v2"), ONE), ("worker", worker, ONE))
    wait(cluster, 40)
    assert (states(cluster), cluster.images()) == (["converged", "failed", "converged"], ["v1"])
    assert cluster.view.service_named("shop_worker") is None
    assert [copy.removing for copy in cluster.view.copies_of("shop_data")] == [False]


def release_with_failing_smoke_test(cluster):
    smoke = ("smoke", a_job_spec("1"), after("web", mode=ServiceMode.REPLICATED_JOB, each_deploy=True))
    for version in ("v1", "v2"):
        release(cluster, version, ("web", a_spec(version), ONE), smoke)
        wait(cluster, 30)
        cluster.broken.add(ENDING)


def test_failed_smoke_test_reverts_the_services_that_changed():
    cluster = ToyCluster()
    release_with_failing_smoke_test(cluster)
    assert (states(cluster), cluster.images()) == (["converged", "failed", "converged"], ["v1"])


def test_change_that_breaks_an_unchanged_service_of_its_stack_is_reverted():
    cluster, worker = ToyCluster(), ("worker", a_spec(restart=once()), ONE)
    release(cluster, "one", ("web", a_spec("v1"), ONE), worker)
    wait(cluster, 10)
    release(cluster, "two", ("web", a_spec("v2"), ONE), worker)
    crash_for(cluster, 30, "shop_worker")
    assert cluster.images() == ["v1"]


def test_service_that_was_crashing_before_a_commit_fails_it_but_reverts_nothing():
    cluster, worker = ToyCluster(), ("worker", a_spec(), ONE)
    release(cluster, "one", ("web", a_spec("v1"), ONE), worker)
    wait(cluster, 10)
    crash_for(cluster, 25, "shop_worker")
    release(cluster, "two", ("web", a_spec("v2"), ONE), worker)
    crash_for(cluster, 40, "shop_worker")
    assert (states(cluster), cluster.images()) == (["converged", "failed"], ["v2"])


@pytest.mark.parametrize(("image", "expected"), [(BAD, "v1")])
def test_release_while_a_replica_has_no_node_is_reverted_only_if_it_is_broken(image, expected):
    cluster, apart = ToyCluster(nodes=2), Placement(max_per_node=1)
    release(cluster, "one", ("web", a_spec("v1", placement=apart), settings(2, update=BRIEF)))
    wait(cluster, 10)
    cluster.drain(2)
    wait(cluster, 5)
    release(cluster, "two", ("web", a_spec(image, placement=apart), settings(2, update=BRIEF)))
    wait(cluster, 50)
    assert (states(cluster)[1], cluster.images()) == ("failed", [expected])


def test_release_with_a_constraint_that_no_node_matches_is_reverted():
    cluster = ToyCluster()
    for label, placement in (("one", Placement()), ("two", on("node.labels.disk == ssd"))):
        release(cluster, label, ("web", a_spec(label, placement=placement), ONE))
        wait(cluster, 15)
    assert (states(cluster), cluster.images()) == (["converged", "failed", "converged"], ["one"])


def release_with_crashing_new_service(cluster):
    release(cluster, "one", ("web", a_spec("v1"), ONE))
    wait(cluster, 10)
    release(cluster, "two", ("web", a_spec("v2"), ONE), ("worker", a_spec(FLAPPING), ONE))
    wait(cluster, 30)


def test_source_does_not_retry_a_rolled_back_service_whose_dependent_has_failed_the_commit():
    cluster, careful = ToyCluster(), settings(update=replace(BRIEF, failure_action=FailureAction.ROLLBACK))
    cluster.submit(
        PutSource(source=Source(name="infra", kind=SourceKind.GIT, location="https://git.test/a"), principal=TEST_USER)
    )
    for image in ("v1", FLAPPING, FLAPPING):
        services = ("db", a_spec(image), careful), ("web", a_spec(image), after("db"))
        reply = cluster.deploy(*services, source="infra", principal=INFRA, label=image)
        wait(cluster, 20)
    assert (states(cluster), reply.changed) == (["converged", "failed"], False)


def test_second_rollback_does_not_restore_a_release_that_was_reverted_after_the_first():
    cluster = ToyCluster()
    rollback = RollbackService(name="shop_web", principal=TEST_USER, override=True)
    release(cluster, "one", ("web", a_spec("v1"), ONE))
    wait(cluster, 10)
    release(cluster, "two", ("web", a_spec(FLAPPING), ONE))
    cluster.submit(rollback)
    wait(cluster, 10)
    assert states(cluster) == ["converged", "rolled_back", "converged"]
    assert cluster.submit(rollback).code == "service.rollback.none"


def test_global_service_is_not_converged_while_its_fenced_task_stays_on_a_faulty_node():
    cluster = ToyCluster(nodes=2)
    cluster.run(a_spec(fence=True), settings(mode=ServiceMode.GLOBAL))
    cluster.settle()
    cluster.report_condition(2, NodeCondition(reason="dockerd does not answer", unattended=True, lasting=True))
    assert outcome(cluster).state is OutcomeState.ROLLING
