"""Tests of `x-stackd.update.max_crashes`."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.time import SECOND
from stackd.engine.admit.inputs import ForceUpdate
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import Dependency, FailureAction, UpdateConfig
from tests.support.builders.engine import TEST_USER, ToyCluster, a_spec, settings
from tests.unit.engine.releases.outcomes_support import outcome, wait

LIMITED = settings(update=UpdateConfig(monitor_ns=3 * SECOND), max_crashes=3)


def crash(cluster, times, error="no database"):
    """Crash the next tasks of shop_web as soon as they run, and return the service's state after each."""
    seen = []
    for _ in range(20 * times):
        if len(seen) < times:
            wait(cluster, 1)
            for task in cluster.running("shop_web"):
                cluster.report(task, TaskState.FAILED, error=error, exit_code=1)
                seen.append(outcome(cluster).state)
    return seen


def test_first_deployment_fails_at_the_third_crash_and_restarts_go_on():
    cluster = ToyCluster()
    cluster.run(a_spec(), LIMITED)
    assert crash(cluster, 5) == ["rolling"] * 2 + ["failed"] * 3
    assert "no database" in outcome(cluster).cause.message
    cluster.rounds(20, 10 * SECOND)
    assert outcome(cluster).state == "converged"
    assert crash(cluster, 4) == ["rolling"] * 4, "a service that has worked has its deadline"


def test_crashes_count_only_after_the_dependencies_have_converged():
    cluster = ToyCluster()
    slow = settings(update=UpdateConfig(monitor_ns=60 * SECOND))
    cluster.deploy(("db", a_spec(), slow), ("web", a_spec(), replace(LIMITED, depends_on=(Dependency(service="db"),))))
    early = []
    while outcome(cluster, "shop_db").state != "converged":
        early += crash(cluster, 1)
    assert len(early) > 3
    assert [*early, *crash(cluster, 2)] == ["rolling"] * (len(early) + 1) + ["failed"]


def test_earlier_crashes_are_excused_as_soon_as_a_dependency_gets_a_new_version():
    cluster = ToyCluster()
    web = ("web", a_spec(), replace(LIMITED, depends_on=(Dependency(service="db"),)))
    cluster.deploy(("db", a_spec(), settings()), web)
    cluster.until(lambda: outcome(cluster, "shop_db").state == "converged")
    assert crash(cluster, 2) == ["rolling"] * 2
    cluster.submit(ForceUpdate(name="shop_db", principal=TEST_USER))
    assert cluster.view.outcomes.get(cluster.service("shop_web").id).excused_crashes == 2


def test_failed_repair_keeps_its_own_error_when_it_returns_to_a_version_that_crashes():
    returning = replace(LIMITED, update=replace(LIMITED.update, failure_action=FailureAction.ROLLBACK))
    cluster = ToyCluster()
    cluster.run(a_spec(), returning)
    crash(cluster, 4)
    cluster.run(a_spec("v2"), returning)
    for error in ("typo", "no database"):
        assert crash(cluster, 1, error) == ["failed"]
        revision = cluster.view.revisions[cluster.service().revision]
        assert "typo; the previous version fails too: " in outcome(cluster).cause.message
        assert "typo" in revision.message
        assert [task.message for task in revision.evidence] == ["typo"]
