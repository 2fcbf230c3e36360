"""Tests of the canary phase of a rolling update. `ToyCluster` checks "a failed canary replaces no old task" at every step."""

from __future__ import annotations

import msgspec
import pytest

from stackd.base.time import SECOND
from stackd.engine.admit.inputs import (
    JudgeCanary,
    PauseService,
    RollbackService,
    ScaleService,
    SetSpec,
    StageContent,
)
from stackd.engine.failure_forecast import forecast_crash, working_tasks
from stackd.engine.forecast import forecast
from stackd.engine.slots.health import service_health
from stackd.engine.state.model import Source, SpecRow
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import FailureEvidence, RolloutState, SourceKind
from stackd.engine.state.values.canary import CanaryPhase, CanaryVerdict
from stackd.spec.stack import Dependency, DependencyCondition, FailureAction, Placement, ServiceMode, UpdateConfig
from stackd.spec.stack.canary import CanarySettings
from stackd.spec.stack.digest import spec_digest
from tests.support.builders.engine import BAD, CRASHING, ENDING, FLAPPING, TEST_USER, ToyCluster, a_spec, settings
from tests.support.state_checks import check_transition

pytestmark = pytest.mark.slow

PASSED, UNJUDGED, FAILED = CanaryVerdict
RESUME = PauseService(name="shop_web", principal=TEST_USER, resume=True)


def wanted(action=FailureAction.ROLLBACK, *, tasks=1, waits=False, replicas=3, **fields):
    update = UpdateConfig(monitor_ns=0, failure_action=action, progress_deadline_ns=5 * SECOND)
    return settings(replicas, update=update, canary=CanarySettings(tasks=tasks, time_ns=SECOND, waits=waits), **fields)


def running(config=None, spec=None):
    cluster = ToyCluster(3)
    cluster.run(spec or a_spec("v1"), config or wanted())
    cluster.settle()
    return cluster


def observing(config=None):
    cluster = running(config)
    cluster.run(a_spec("v2"), config or wanted())
    until(cluster, CanaryPhase.OBSERVING)
    return cluster


def rollout(cluster):
    return cluster.view.rollouts.get(cluster.service().id)


def until(cluster, phase):
    cluster.until(lambda: rollout(cluster).canary.phase is phase)


def old(cluster):
    return [task for task in cluster.live() if not task.is_canary]


def canaries(cluster):
    return [task for task in cluster.live() if task.is_canary]


def judge(cluster, verdict, result="its canary answered with 5xx", **fields):
    fields = {"generation": rollout(cluster).generation, **fields}
    return cluster.submit(JudgeCanary(service_id=cluster.service().id, verdict=verdict, result=result, **fields))


def set_spec(cluster, spec, config):
    cluster.submit(StageContent(specs=(SpecRow(digest=spec_digest(spec), spec=spec),)))
    return SetSpec(name="shop_web", spec=spec_digest(spec), settings=config, principal=TEST_USER, override=True)


@pytest.mark.parametrize("mode", [ServiceMode.REPLICATED, ServiceMode.GLOBAL])
@pytest.mark.parametrize(("tasks", "count"), [(1, 1), (2, 2), (9, 3)])
def test_canary_task_runs_beside_the_old_tasks_and_becomes_a_regular_task_once_it_has_passed(mode, tasks, count):
    cluster = observing(wanted(tasks=tasks, mode=mode))
    tested = {task.id for task in canaries(cluster)}
    assert not judge(cluster, PASSED).changed  # its time is not up
    cluster.rounds(8, SECOND)  # longer than the progress deadline
    assert sorted(cluster.images()) == ["v1"] * 3 + ["v2"] * count
    judge(cluster, PASSED)
    cluster.settle()
    assert cluster.images() == ["v2"] * 3
    assert tested <= {task.id for task in old(cluster)}
    assert (rollout(cluster).done, rollout(cluster).total, rollout(cluster).message) == (3, 3, "update completed")


def test_update_status_says_until_the_update_ends_that_the_canary_could_not_be_judged():
    cluster = observing()
    cluster.round(SECOND)
    judge(cluster, UNJUDGED, "4 requests")
    cluster.settle()
    assert rollout(cluster).message == "update completed; canary not judged: 4 requests"
    assert "canary.passed" not in cluster.event_kinds()


@pytest.mark.parametrize("image", ["v2", BAD, CRASHING, ENDING, FLAPPING])
@pytest.mark.parametrize(
    ("action", "state"), [(FailureAction.ROLLBACK, RolloutState.ROLLBACK_COMPLETED), (FailureAction.PAUSE, RolloutState.PAUSED)]
)
def test_failed_canary_is_stopped_and_replaces_no_old_task(image, action, state):
    cluster = running(wanted(action))
    before = cluster.live()
    cluster.run(a_spec(image), wanted(action))
    if image == "v2":
        until(cluster, CanaryPhase.OBSERVING)
        judge(cluster, FAILED)
    cluster.rounds(10)
    assert (cluster.running(), cluster.live(), rollout(cluster).state) == (before, before, state)
    assert rollout(cluster).cause.startswith("its canary ")


def test_failure_action_continue_updates_after_a_failed_canary_and_says_so():
    cluster = observing(wanted(FailureAction.CONTINUE))
    judge(cluster, FAILED)
    cluster.settle()
    assert (cluster.images(), rollout(cluster).message) == (["v2"] * 3, "update completed; its canary answered with 5xx")


@pytest.mark.parametrize("has_failed", [False, True])
def test_restarted_and_added_replicas_get_the_old_spec_until_the_canary_has_passed(has_failed):
    cluster = observing(wanted(FailureAction.PAUSE))
    if has_failed:
        judge(cluster, FAILED)
    for task in old(cluster):
        cluster.report(task, TaskState.FAILED, error="exit 1")
    cluster.submit(ScaleService(name="shop_web", replicas=4, principal=TEST_USER, override=True))
    cluster.rounds(8)
    assert sorted(cluster.images()) == ["v1"] * 4 + ["v2"] * (not has_failed)


def test_canary_that_waits_for_approval_continues_only_on_resume():
    cluster = observing(wanted(waits=True))
    cluster.round(SECOND)
    judge(cluster, PASSED)
    cluster.rounds(8, SECOND)
    assert not judge(cluster, PASSED).changed
    assert (rollout(cluster).canary.phase, cluster.images().count("v1")) == (CanaryPhase.WAITING, 3)
    cluster.submit(RESUME)
    cluster.settle()
    assert cluster.images() == ["v2"] * 3


@pytest.mark.parametrize("end", ["errors", "crash", "abort"])
def test_canary_that_waits_for_approval_can_still_fail_or_be_aborted(end):
    cluster = observing(wanted(waits=True))
    before = old(cluster)
    cluster.round(SECOND)
    judge(cluster, PASSED)
    if end == "errors":
        judge(cluster, FAILED)
    elif end == "crash":
        cluster.report(canaries(cluster)[0], TaskState.FAILED, error="exit 1")
    else:
        cluster.submit(RollbackService(name="shop_web", principal=TEST_USER, override=True))
    cluster.settle()
    assert (cluster.running(), rollout(cluster).state) == (before, RolloutState.ROLLBACK_COMPLETED)


@pytest.mark.parametrize("has_failed", [False, True])
def test_resuming_a_paused_update_runs_its_canary_again(has_failed):
    cluster = observing(wanted(FailureAction.PAUSE))
    judge(cluster, FAILED) if has_failed else cluster.submit(PauseService(name="shop_web", principal=TEST_USER))
    assert canaries(cluster) == []
    cluster.submit(RESUME)
    assert cluster.submit(RESUME).code == "service.canary.starting"
    until(cluster, CanaryPhase.OBSERVING)
    assert sorted(cluster.images()) == ["v1", "v1", "v1", "v2"]


def test_new_commit_replaces_the_canary_and_a_rollback_skips_the_untested_version():
    cluster = observing()
    before, earlier = old(cluster), rollout(cluster).generation
    cluster.run(a_spec("v3"), wanted())
    assert [task.spec for task in canaries(cluster)] == [cluster.service().spec]
    assert not judge(cluster, FAILED, generation=earlier).changed
    judge(cluster, FAILED)
    cluster.settle()
    assert (cluster.running(), cluster.service().spec) == (before, before[0].spec)


def test_scaling_in_the_same_batch_as_an_update_does_not_skip_the_canary():
    cluster = running()
    scale = ScaleService(name="shop_web", replicas=4, principal=TEST_USER, override=True)
    cluster.submit(set_spec(cluster, a_spec("v2"), wanted()), scale)
    cluster.rounds(10)
    assert sorted(cluster.images()) == ["v1"] * 4 + ["v2"]


def test_version_whose_canary_passes_in_the_same_batch_as_the_next_update_becomes_the_stable_one():
    cluster = observing()
    cluster.rounds(2, SECOND)
    passed = JudgeCanary(service_id=cluster.service().id, generation=rollout(cluster).generation, verdict=PASSED, result="")
    cluster.submit(passed, set_spec(cluster, a_spec("v3"), wanted()))
    assert cluster.service().previous.spec == spec_digest(a_spec("v2"))
    assert [task.spec for task in canaries(cluster)] == [spec_digest(a_spec("v3"))]


def test_removing_the_canary_setting_lets_the_update_proceed():
    cluster = observing()
    cluster.run(a_spec("v2"), settings(3))
    cluster.settle()
    assert cluster.images() == ["v2"] * 3


def test_first_deployment_revert_and_repair_of_a_crashing_service_have_no_canary():
    cluster = running()
    cluster.run(a_spec(CRASHING), settings(3, update=UpdateConfig(parallelism=0)))
    cluster.until(lambda: not cluster.running())
    cluster.run(a_spec("v2"), wanted())
    cluster.settle()
    cluster.run(a_spec("v1"), wanted(), back_from="bad")
    cluster.settle()
    assert [kind for kind in cluster.event_kinds() if kind.startswith("canary.")] == ["canary.skipped"]


def test_update_that_waited_for_a_dependency_begins_with_its_canary():
    config = wanted(depends_on=(Dependency(service="db", condition=DependencyCondition.HEALTHY),))
    cluster = ToyCluster(3)
    cluster.deploy(("db", a_spec("db1"), settings()), ("web", a_spec("v1"), config))
    cluster.settle()
    cluster.deploy(("db", a_spec("db2"), settings()), ("web", a_spec("v2"), config))
    cluster.rounds(30)
    assert sorted(cluster.images()) == ["v1", "v1", "v1", "v2"]


def test_service_that_is_scaled_up_from_zero_after_a_failed_canary_waits_for_its_dependencies():
    def deploy(db, web, replicas):
        config = wanted(FailureAction.PAUSE, replicas=replicas, depends_on=(Dependency(service="db"),))
        cluster.deploy(("db", a_spec("db"), settings(db)), ("web", a_spec(web), config))

    cluster = ToyCluster(3)
    for step in ((1, "v1", 2), (1, BAD, 2), (0, BAD, 0)):
        deploy(*step)
        cluster.rounds(30)
    deploy(1, BAD, 2)
    assert [task.service_id for task in cluster.view.tasks.values() if task.desired <= TaskState.RUNNING] == [
        cluster.view.service_named("shop_db").id
    ]
    cluster.rounds(30)
    assert cluster.images() == ["v1", "v1"]


def test_canary_task_on_a_lost_node_is_replaced_without_failing_the_canary():
    cluster = observing()
    (first,) = canaries(cluster)
    cluster.crash(int(first.node_id[-1]))
    assert rollout(cluster).canary.phase is CanaryPhase.STARTING
    until(cluster, CanaryPhase.OBSERVING)
    assert canaries(cluster)[0].node_id != first.node_id


def test_new_leader_observes_the_canary_for_its_full_time():
    cluster = observing()
    cluster.round(SECOND)
    cluster.new_leader()
    assert not judge(cluster, UNJUDGED).changed
    cluster.round(SECOND)
    assert judge(cluster, UNJUDGED).changed


def test_canary_that_fits_on_no_node_fails_at_the_progress_deadline_and_the_plan_predicts_it():
    one_per_node = Placement(max_per_node=1)
    cluster = running(spec=a_spec("v1", placement=one_per_node))
    before, update = cluster.live(), set_spec(cluster, a_spec("v2", placement=one_per_node), wanted(FailureAction.PAUSE))
    predicted = forecast(cluster.store.fork(), [update], cluster.now).view
    cluster.submit(update)
    cluster.rounds(6, SECOND)
    assert cluster.live() == before
    assert "its canary did not start within 5 s: a node for shop_web.1: no suitable node" in cluster.health().message
    assert service_health(predicted, predicted.service_named("shop_web")) == cluster.health()


@pytest.mark.parametrize("waits", [False, True])
def test_forecasts_assume_that_a_canary_passes_unless_it_crashes(waits):
    cluster = running()
    update, service = set_spec(cluster, a_spec("v2"), wanted(FailureAction.PAUSE, waits=waits)), cluster.service()
    result = forecast(cluster.store.fork(), [update], cluster.now)
    assert service_health(result.view, result.view.service_named("shop_web")).converged
    assert min(one.after for one in result.moments if one.action == "stopped") > SECOND
    slow = msgspec.structs.replace(update, settings=msgspec.structs.replace(update.settings, canary=CanarySettings()))
    crashed = forecast_crash(cluster.store.fork(), [slow], {service.id: update.spec}).view
    assert working_tasks(crashed, service.id, crashing=(update.spec,)) == 3


def test_canary_is_refused_for_an_at_most_once_service():
    cluster = running(settings(3))
    assert cluster.submit(set_spec(cluster, a_spec("v2", fence=True), wanted())).code == "spec.canary.conflict"


@pytest.mark.parametrize(("is_canary", "finding"), [(True, "has the spec of a canary"), (False, "was stopped for a canary")])
def test_invariant_checker_detects_a_task_replaced_during_a_canary(is_canary, finding):
    cluster = observing()
    before = cluster.store.freeze().view
    task, change = (
        (canaries(cluster)[0], {"is_canary": False}) if is_canary else (old(cluster)[0], {"desired": TaskState.SHUTDOWN})
    )
    cluster.put(msgspec.structs.replace(task, **change))
    assert any(finding in one for one in check_transition(before, cluster.view))


@pytest.mark.parametrize("action", [FailureAction.PAUSE, FailureAction.ROLLBACK])
def test_failed_canary_reverts_its_commit_and_the_revert_has_no_canary(action):
    cluster = ToyCluster(3)

    def commit(label):
        services = ("web", a_spec(label), wanted(action)), ("api", a_spec(label), wanted())
        cluster.deploy(*services, source="ops", label=label, reverts=True)

    cluster.put(Source(name="ops", kind=SourceKind.GIT, location="/repo"))
    commit("v1")
    cluster.settle()
    before = cluster.live()
    commit("v2")
    cluster.rounds(20)
    cluster.submit(PauseService(name="shop_api", principal=TEST_USER, resume=True))
    cluster.until(lambda: cluster.images("shop_api") == ["v2"] * 3)
    judge(cluster, FAILED)
    cluster.settle()
    assert (cluster.running(), cluster.images("shop_api")) == (before, ["v1"] * 3)
    assert [row.back_from for row in cluster.view.revisions.values() if row.back_from] == ["v2"]


def test_failed_commit_gets_the_output_that_its_canary_reports_after_the_revert_has_begun():
    cluster = ToyCluster(3)
    cluster.put(Source(name="ops", kind=SourceKind.GIT, location="/repo"))
    cluster.deploy(("web", a_spec("v1"), wanted()), source="ops", label="v1", reverts=True)
    cluster.settle()
    cluster.deploy(("web", a_spec("v2"), wanted()), source="ops", label="v2", reverts=True)
    until(cluster, CanaryPhase.OBSERVING)
    (canary,) = canaries(cluster)
    judge(cluster, FAILED)
    assert cluster.view.revisions.get(canary.revision).cause is not None
    cluster.report(canary, TaskState.SHUTDOWN, last_lines=("KeyError",))
    cluster.settle()
    assert [one.last_lines for one in cluster.view.revisions.get(canary.revision).evidence] == [("KeyError",)]


def test_service_that_is_still_starting_does_not_hide_the_output_of_a_failed_canary():
    cluster = ToyCluster(3)
    cluster.put(Source(name="ops", kind=SourceKind.GIT, location="/repo"))
    cluster.deploy(("web", a_spec("v1"), wanted()), source="ops", label="v1", reverts=True)
    cluster.settle()
    cluster.deploy(("web", a_spec("v2"), wanted()), source="ops", label="v2", reverts=True)
    until(cluster, CanaryPhase.OBSERVING)
    (canary,) = canaries(cluster)
    judge(cluster, FAILED)
    slow = FailureEvidence(task="shop_api.1", node=canary.node_id, at=cluster.view.now, message="starting")
    cluster.put(msgspec.structs.replace(cluster.view.revisions.get(canary.revision), evidence=(slow,)))
    cluster.report(canary, TaskState.SHUTDOWN, last_lines=("KeyError",))
    cluster.settle()
    own, other = cluster.view.revisions.get(canary.revision).evidence
    assert (own.last_lines, other) == (("KeyError",), slow)
