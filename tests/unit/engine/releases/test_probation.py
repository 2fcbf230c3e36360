"""Tests that a start-first replacement must stay up before the old task is stopped."""

from __future__ import annotations

import msgspec
import pytest

from stackd.base.time import SECOND
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import RolloutState
from stackd.spec.stack import FailureAction, Healthcheck, ServiceMode, UpdateConfig, UpdateOrder
from tests.support.builders.engine import ENDING, FLAPPING, ToyCluster, a_spec, settings


def start_first(replicas=1, mode=ServiceMode.REPLICATED, **update):
    return settings(replicas, mode=mode, update=UpdateConfig(order=UpdateOrder.START_FIRST, monitor_ns=2 * SECOND, **update))


def running(wanted, nodes=1):
    cluster = ToyCluster(nodes)
    cluster.run(a_spec("v1"), wanted)
    cluster.settle()
    return cluster


@pytest.mark.parametrize("image", [FLAPPING, ENDING])
@pytest.mark.parametrize("action", list(FailureAction))
@pytest.mark.parametrize("mode", [ServiceMode.REPLICATED, ServiceMode.GLOBAL])
def test_start_first_update_keeps_the_old_task_if_the_new_one_exits_at_once(image, action, mode):
    wanted = start_first(mode=mode, failure_action=action)
    cluster = running(wanted)
    (old,) = cluster.running()
    cluster.run(a_spec(image), wanted)
    cluster.rounds(25)
    assert old in cluster.live()


def test_old_task_stays_if_the_new_one_fails_late_in_the_monitor_period():
    cluster = running(start_first())
    (old,) = cluster.running()
    cluster.run(a_spec("v2"), start_first())
    cluster.until(lambda: cluster.images() == ["v1", "v2"])
    cluster.rounds(18)
    cluster.report(cluster.running()[1], TaskState.FAILED, error="exit 1")
    cluster.rounds(30)
    assert (cluster.live(), cluster.view.rollouts.get(old.service_id).state) == ([old], RolloutState.PAUSED)


def test_new_task_that_a_paused_update_removes_does_not_count_as_done():
    wanted = start_first(2, parallelism=2)
    cluster = running(wanted)
    cluster.run(a_spec("v2"), wanted)
    cluster.until(lambda: len(cluster.running()) == 4)
    failing = next(task for task in cluster.running() if task.replaces)
    cluster.report(failing, TaskState.FAILED, error="exit 1")
    cluster.rounds(30)
    rollout = cluster.view.rollouts.get(failing.service_id)
    assert (cluster.images(), rollout.state, rollout.done) == (["v1", "v1"], RolloutState.PAUSED, 1)


def test_replica_whose_old_and_new_tasks_overlap_counts_against_the_parallelism_but_not_the_progress_deadline():
    wanted = start_first(3, progress_deadline_ns=SECOND)
    cluster = running(wanted)
    cluster.run(a_spec("v2"), wanted)
    while not cluster.health().converged:
        cluster.round()
        assert 3 <= len([task for task in cluster.running() if task in cluster.live()]) <= 4
        assert cluster.health().health != "failed"
    assert cluster.images() == ["v2"] * 3


@pytest.mark.parametrize(("test", "remaining"), [(("CMD", "true"), ["v2", "v2"]), (("NONE",), ["v2", "v1", "v2"])])
def test_passed_health_check_shortens_the_overlap_once_the_version_is_proven(test, remaining):
    cluster = running(start_first(2))
    spec = a_spec("v2")
    container = msgspec.structs.replace(spec.container, healthcheck=Healthcheck(test=test))
    cluster.run(msgspec.structs.replace(spec, container=container), start_first(2))
    cluster.until(lambda: cluster.images() == ["v2", "v1", "v2"])
    cluster.rounds(7)
    assert cluster.images() == remaining


def test_newer_update_keeps_the_old_running_task_and_not_its_recently_started_replacement():
    cluster = running(start_first())
    (old,) = cluster.running()
    cluster.run(a_spec("v2"), start_first())
    cluster.until(lambda: cluster.images() == ["v1", "v2"])
    cluster.run(a_spec(FLAPPING), start_first())
    cluster.rounds(30)
    assert cluster.running() == [old]


def test_new_leader_stops_the_old_task_once_its_replacement_has_run_long_enough():
    cluster = running(start_first())
    cluster.run(a_spec("v2"), start_first())
    cluster.until(lambda: cluster.images() == ["v1", "v2"])
    cluster.new_leader()
    cluster.settle()
    assert cluster.images() == ["v2"]


def test_task_on_a_drained_node_stays_if_its_replacement_ends_at_once():
    cluster = running(msgspec.structs.replace(start_first(), drain_start_first=True))
    (old,) = cluster.running()
    cluster.join(2)
    cluster.drain(1)
    cluster.until(lambda: len(cluster.running()) == 2)
    cluster.report(cluster.running()[1], TaskState.FAILED, error="exit 1")
    assert old in cluster.live()
    cluster.settle()
    assert [task.node_id for task in cluster.running()] == ["node2"]


@pytest.mark.parametrize("replicas", [3, 6])
def test_start_first_update_keeps_the_tasks_spread_over_the_nodes(replicas):
    cluster = running(start_first(replicas), nodes=3)
    cluster.deploy(("other", a_spec(), settings(2)), stack="blog")
    before = [task.node_id for task in cluster.running()]
    cluster.run(a_spec("v2"), start_first(replicas))
    cluster.settle()
    assert [task.node_id for task in cluster.running()] == before
