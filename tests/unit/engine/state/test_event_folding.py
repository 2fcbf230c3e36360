"""Tests that a crash loop leaves other events alone."""

import pytest

from stackd.base.time import DAY, SECOND
from stackd.engine.admit.inputs import RecordAction
from stackd.engine.state.draft import EVENTS_MAX
from stackd.engine.state.events.folding import SERVICE_EVENTS_MAX
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM
from stackd.spec.stack import RestartPolicy
from tests.support.builders.engine import TEST_USER, ToyCluster, a_spec, settings

pytestmark = pytest.mark.slow


def a_cluster():
    cluster = ToyCluster(nodes=1)
    cluster.run(a_spec("v1", restart=RestartPolicy(delay_ns=0)), settings(1))
    cluster.settle()
    return cluster


def crash(cluster, error="task: non-zero exit (1)"):
    cluster.now += SECOND
    cluster.report(cluster.running()[0], TaskState.FAILED, error=error, exit_code=1)
    cluster.until(lambda: bool(cluster.running()))


def test_repeated_crash_is_one_event_with_a_count_that_followers_see_again():
    cluster = a_cluster()
    before = cluster.view.events_after(0)
    for count in range(1, 21):
        seen = cluster.view.event_seq
        crash(cluster)
        news = cluster.view.events_after(seen)
        assert [(one.kind, one.count) for one in news] == [("task.failed", count), ("task.restarted", count)]
    assert cluster.view.events_after(0) == before + news
    assert news[0].at - news[0].first_at >= 19 * SECOND
    cluster.now += DAY
    crash(cluster)
    assert [one.count for one in cluster.view.events_after(0) if one.kind == "task.failed"] == [20, 1]


def test_crashes_with_different_messages_push_out_only_their_own_events():
    cluster = a_cluster()
    before = cluster.view.events_after(0)
    for number in range(SERVICE_EVENTS_MAX):
        crash(cluster, f"unhealthy container: request {number} failed")
    assert cluster.view.events_after(0)[:-SERVICE_EVENTS_MAX] == before


def test_actions_of_users_never_fold_and_the_limit_holds_across_gaps():
    cluster = a_cluster()
    for principal in [SYSTEM] * 5 + [TEST_USER] * EVENTS_MAX:
        cluster.submit(RecordAction(kind="task.command", subject="shop_web.1", message="sh", principal=principal))
    assert [(one.principal, one.count) for one in cluster.view.events_after(0)] == [(TEST_USER, 1)] * EVENTS_MAX
