"""The rule for stopping a task, and what an update counts against its release (design/releases)."""

import pytest
from msgspec.structs import replace

from stackd.base.time import HOUR, SECOND
from stackd.engine.admit.inputs import RollbackService
from stackd.engine.state.model.outcomes import OutcomeState
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import RolloutState
from stackd.spec.stack import Dependency, DependencyCondition, FailureAction, Healthcheck, UpdateConfig, UpdateOrder
from tests.support.builders.engine import TEST_USER, a_spec, once, settings
from tests.unit.engine.update.update_rule_support import Site

pytestmark = pytest.mark.slow

CHECK = Healthcheck(test=("CMD", "true"))


@pytest.mark.parametrize("check", [None, CHECK])
@pytest.mark.parametrize(("order", "left"), [(UpdateOrder.STOP_FIRST, 2), (UpdateOrder.START_FIRST, 3)])
def test_crash_within_the_monitor_period_costs_only_the_first_batch(order, left, check):
    site = Site(order=order, monitor_ns=8 * SECOND, container={"healthcheck": check})
    site.release("crash-7")
    site.wait(15)
    assert (site.untouched, site.progress) == (left, RolloutState.PAUSED)


@pytest.mark.parametrize("seconds", [7, 23])
def test_second_crash_after_the_monitor_period_fails_the_update(seconds):
    site = Site(delay_ns=25 * SECOND, failure_action=FailureAction.ROLLBACK)
    site.release(f"crash-{seconds}")
    site.wait(65)
    assert (site.untouched, site.progress) == (2, RolloutState.ROLLBACK_COMPLETED)


@pytest.mark.parametrize("replicas", [1, 3])
@pytest.mark.parametrize(("check", "seconds"), [(CHECK, 2), (None, 4)])
def test_last_task_is_watched_from_its_passed_check_or_else_from_its_takeover(replicas, check, seconds):
    site = Site(replicas, order=UpdateOrder.START_FIRST, monitor_ns=2 * SECOND, container={"healthcheck": check})
    site.release("v2")
    site.until(lambda: site.progress is RolloutState.COMPLETED)
    assert site.now - max(site.view.status_of(task.id).running_at for task in site.live()) == seconds * SECOND


@pytest.mark.parametrize(("parallelism", "ahead"), [(5, 5), (9, 8)])
def test_larger_batch_is_prepared_ahead_once_a_new_task_has_started(parallelism, ahead):
    site = Site(2 * parallelism, order=UpdateOrder.START_FIRST, parallelism=parallelism)
    site.release("hung")
    assert sum(bool(task.rollout) for task in site.live()) == parallelism + 4
    site.wait(9)
    assert sum(task.desired is TaskState.READY for task in site.live()) == ahead
    assert site.untouched == 2 * parallelism


def test_crash_without_a_restart_fails_the_update_at_any_time():
    site = Site(delay_ns=25 * SECOND)
    site.release("crash-7", restart=once())
    site.wait(15)
    assert (site.untouched, site.progress) == (2, RolloutState.PAUSED)


def test_release_that_crashes_late_on_every_replica_is_no_rollback_target():
    site = Site(2)
    site.release("crash-9")
    site.wait(30)
    site.until(lambda: site.images() == ["crash-9"] * 2)
    assert site.progress is RolloutState.PAUSED
    site.release("hung")
    site.submit(RollbackService(name="shop_web", principal=TEST_USER))
    assert site.service().spec == site.first[0].spec


def test_update_waits_while_an_updated_replica_is_missing():
    site = Site(delay_ns=8 * SECOND)
    site.release("v2")
    task = site.first_new_task()
    site.wait(6)
    site.set_health(task, passes=False)
    site.wait(20)
    assert (site.untouched, site.progress) == (2, RolloutState.UPDATING)
    site.set_health(task, passes=True)
    assert site.untouched == 1


def test_missing_replica_among_many_holds_up_the_passes_that_others_cause():
    site = Site(12, monitor_ns=SECOND)
    site.release("v2")
    site.wait(18)
    site.set_health([task for task in site.running() if task.rollout][2], passes=False)
    left = site.untouched
    site.wait(10)
    assert site.untouched == left > 0


def test_task_that_turns_unhealthy_within_the_monitor_period_fails_the_update():
    site = Site(order=UpdateOrder.START_FIRST)
    site.release("v2")
    site.set_health(site.first_new_task(), passes=False)
    assert site.live() == site.first
    assert site.health().message == "update paused after a failure: shop_web.1 is unhealthy: its health check fails"


def test_unhealthy_replicas_follow_each_other_after_the_monitor_period_but_a_ready_one_stays():
    site = Site()
    for task in site.first[1:]:
        site.set_health(task, passes=False)
    site.release("hung")
    site.wait(7)
    assert site.untouched == 2
    site.wait(30)
    assert site.running() == site.first[:1]


def test_tolerated_failure_does_not_block_the_proof():
    site = Site(4, parallelism=2, max_failure_ratio=0.25)
    site.release("v2", restart=once())
    site.report(site.first_new_task(), TaskState.FAILED)
    site.wait(25)
    assert (site.images(), site.progress) == (["v2"] * 3, RolloutState.COMPLETED)


def test_removal_of_a_node_does_not_fail_the_release():
    site = Site(2)
    site.release("v2")
    site.remove_node(int(site.first_new_task().node_id[-1]))
    site.wait(25)
    assert (site.images(), site.progress) == (["v2"] * 2, RolloutState.COMPLETED)


@pytest.mark.parametrize(("grace", "result"), [(HOUR, RolloutState.COMPLETED), (SECOND, RolloutState.PAUSED)])
def test_only_the_granted_time_to_stop_is_left_out_of_the_deadline(grace, result):
    site = Site(2, progress_deadline_ns=10 * SECOND, container={"stop_grace_ns": grace})
    site.stop_seconds = 20
    site.release("v2")
    site.wait(60)
    assert site.progress is result


def test_unused_time_to_stop_does_not_delay_the_deadline():
    site = Site(progress_deadline_ns=10 * SECOND, container={"stop_grace_ns": HOUR})
    site.release("hung")
    site.wait(14)
    assert site.progress is RolloutState.PAUSED


def test_update_that_continues_after_its_deadline_fails_its_deployment():
    site = Site(progress_deadline_ns=10 * SECOND, failure_action=FailureAction.CONTINUE)
    site.release("hung")
    site.wait(14)
    assert (site.progress, site.view.outcomes[site.service().id].state) == (RolloutState.UPDATING, OutcomeState.FAILED)


@pytest.mark.parametrize("stops_first", [True, False], ids=["released while stopped", "stopped during the release"])
@pytest.mark.parametrize(
    ("image", "action", "old", "result"),
    [
        ("crash-1", FailureAction.ROLLBACK, 3, RolloutState.ROLLBACK_COMPLETED),
        ("hung", FailureAction.ROLLBACK, 3, RolloutState.ROLLBACK_COMPLETED),
        ("crash-1", FailureAction.PAUSE, 2, RolloutState.PAUSED),
        ("v2", FailureAction.ROLLBACK, 0, RolloutState.COMPLETED),
    ],
)
def test_start_of_an_untried_release_takes_the_failure_action(stops_first, image, action, old, result):
    site = Site(failure_action=action, progress_deadline_ns=10 * SECOND)
    site.set_stopped(stops_first)
    site.release(image)
    site.set_stopped(True)
    site.wait(20)
    site.set_stopped(False)
    site.wait(25)
    assert (site.images().count("v1"), site.progress) == (old, result)


def test_start_of_a_release_that_has_worked_is_no_update():
    site = Site(1, failure_action=FailureAction.ROLLBACK)
    site.release("v2")
    site.wait(12)
    site.set_stopped(True)
    site.wait(2)
    site.set_stopped(False)
    site.report(site.live()[0], TaskState.FAILED)
    site.wait(5)
    assert site.images() == ["v2"]


class SilentSite(Site):
    """A site whose nodes announce that they will confirm the tasks of v2, and never do."""

    def _operate(self, task):
        report = super()._operate(task)
        is_new = report is not None and report.state is TaskState.RUNNING and self._image(task) == "v2"
        return replace(report, unconfirmed_ns=5 * SECOND) if is_new else report


def test_a_version_is_proven_only_when_the_node_confirms_that_its_task_still_runs():
    site = SilentSite(order=UpdateOrder.START_FIRST)
    site.release("v2")
    task = site.first_new_task()
    site.wait(14)
    assert site.untouched == 3
    site.report(task, TaskState.RUNNING, unconfirmed_ns=0)
    assert site.untouched == 2
    site.report(task, TaskState.RUNNING, unconfirmed_ns=5 * SECOND)  # a restarted agent reads the status that it had saved
    assert not site.view.status_of(task.id).unconfirmed_ns


def test_a_dependency_without_a_health_check_is_healthy_only_when_its_node_confirms_it():
    site = SilentSite()
    needs_db = settings(depends_on=(Dependency(service="db", condition=DependencyCondition.HEALTHY),))
    site.deploy(("db", a_spec("v2"), settings(update=UpdateConfig())), ("app", a_spec("v1"), needs_db))
    site.wait(14)
    assert not site.tasks("shop_app")
    site.report(site.running("shop_db")[0], TaskState.RUNNING, unconfirmed_ns=0)
    assert site.tasks("shop_app")
