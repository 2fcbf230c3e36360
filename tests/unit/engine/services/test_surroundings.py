"""Faults of a task's surroundings, such as its host or its registry, don't count against its service (design/releases)."""

import pytest

from stackd.base.time import SECOND
from stackd.engine.slots.releases.untried_images import has_untried_image
from stackd.engine.slots.routes.request_waits import requests_wait
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import RolloutState
from stackd.spec.stack import Resources, RestartPolicy, ServiceMode, UpdateConfig, UpdateOrder
from tests.support.builders.engine import ToyCluster, a_spec, on, once, settings

pytestmark = pytest.mark.slow


def running(spec=None, wanted=None, **options):
    cluster = ToyCluster(**options)
    cluster.run(spec, wanted)
    cluster.settle()
    return cluster


def reboot(cluster):
    for task in cluster.live():
        cluster.report(task, TaskState.FAILED, is_interrupted=True)


@pytest.mark.parametrize(("was_found", "delay", "left"), [(True, 5, 0), (True, 60, 55), (False, 5, 5)])
def test_a_boot_counts_toward_the_restart_delay(was_found, delay, left):
    cluster = running(a_spec(restart=RestartPolicy(delay_ns=delay * SECOND)))
    (old,) = cluster.live()
    cluster.report(old, TaskState.FAILED, is_interrupted=True, was_found_interrupted=was_found)
    events = [event.message for event in cluster.view.events.values() if event.kind == "task.restarted"]
    assert [message.partition(":")[0] for message in events] == [f"restarting in {left} s"]


@pytest.mark.parametrize("mode", [ServiceMode.REPLICATED, ServiceMode.GLOBAL])
def test_reboots_neither_use_up_nor_reset_max_attempts(mode):
    cluster = running(a_spec(restart=RestartPolicy(max_attempts=1, delay_ns=0)), settings(mode=mode))
    for _ in range(2):
        for _ in range(2):
            reboot(cluster)
            cluster.until(cluster.running)
        cluster.report(cluster.running()[0], TaskState.FAILED)
        cluster.rounds(5)
    assert cluster.health().health == "failed"


def test_reboot_does_not_repeat_a_task_that_may_never_restart():
    cluster = running(a_spec(restart=once()))
    reboot(cluster)
    assert not cluster.live()


def restart_without_image(cluster):
    """Crash the only replica, and let the node of its replacement fail to pull. Return that task."""
    cluster.report(cluster.running()[0], TaskState.FAILED)
    (task,) = cluster.live()
    cluster.alive.discard(task.node_id)
    cluster.report(task, TaskState.PREPARING)
    cluster.report(task, TaskState.PREPARING, error="cannot pull v1: 503", lacks_image=True)
    return task


def test_replica_leaves_a_node_that_cannot_pull_without_using_an_attempt():
    cluster = running(a_spec(restart=RestartPolicy(max_attempts=1, delay_ns=0)), nodes=2)
    task = restart_without_image(cluster)
    cluster.rounds(2, 10 * SECOND)
    assert cluster.live() == [task]
    cluster.round(10 * SECOND)
    cluster.report(task, TaskState.SHUTDOWN)
    cluster.until(cluster.running)
    assert cluster.running()[0].node_id != task.node_id


def test_replica_keeps_waiting_for_its_image_on_the_only_node():
    cluster = running()
    task = restart_without_image(cluster)
    cluster.rounds(3, 60 * SECOND)
    assert cluster.live() == [task]


def test_only_an_image_that_has_not_worked_yet_is_untried():
    cluster = running()

    def untried():
        return [has_untried_image(cluster.view, cluster.service(), task) for task in cluster.live()]

    assert untried() == [False]
    cluster.run(a_spec(restart=RestartPolicy()))
    assert untried() == [False, False]
    cluster.settle()
    cluster.run(a_spec("v2"))
    assert untried() == [False, True]


def test_interrupted_replica_restarts_with_its_old_version_while_the_new_image_cannot_be_pulled():
    cluster = running()
    cluster.run(a_spec("v2"))
    old, new = cluster.live()
    cluster.report(new, TaskState.PREPARING, lacks_image=True)
    cluster.report(old, TaskState.FAILED, is_interrupted=True)
    cluster.report(new, TaskState.SHUTDOWN)
    again = next(task for task in cluster.live() if task.spec == old.spec)
    cluster.report(again, TaskState.RUNNING)
    assert (again.desired, cluster.images()) == (TaskState.RUNNING, ["v1"])
    cluster.settle()
    assert cluster.images() == ["v2"]


def fail_pulls(cluster, seconds):
    """Act as the agents for some seconds: pulls of the newest version fail, and other tasks do as they are told."""
    agents, cluster.alive = cluster.alive, set()
    for _ in range(seconds):
        for task in list(cluster.view.tasks.values()):
            if task.spec == cluster.service().spec and task.desired <= TaskState.RUNNING:
                cluster.report(task, TaskState.PREPARING, lacks_image=True)
            elif cluster.view.status_of(task.id).state <= TaskState.RUNNING:
                cluster.report(task, min(task.desired, TaskState.SHUTDOWN))
        cluster.round(SECOND)
    cluster.alive = agents


@pytest.mark.parametrize("order", UpdateOrder)
@pytest.mark.parametrize(("replicas", "crashing"), [(1, {1}), (4, {4}), (4, {1, 2, 3, 4})])
@pytest.mark.parametrize("recovers", [True, False])
def test_crashed_replica_restarts_with_its_old_version_while_the_new_image_cannot_be_pulled(
    order, replicas, crashing, recovers
):
    wanted = settings(replicas, update=UpdateConfig(order=order, progress_deadline_ns=30 * SECOND))
    cluster = running(a_spec(restart=RestartPolicy()), wanted)
    cluster.run(a_spec("v2"), wanted)
    fail_pulls(cluster, 2)
    for _ in range(2):
        for task in [task for task in cluster.running() if task.slot in crashing]:
            cluster.report(task, TaskState.FAILED)
        fail_pulls(cluster, 8)
        assert cluster.images() == ["v1"] * replicas
    if recovers:
        cluster.settle()
    else:
        fail_pulls(cluster, 13)
        assert cluster.view.rollouts.get(cluster.service().id).state is RolloutState.PAUSED
    assert cluster.images() == ["v2" if recovers else "v1"] * replicas


@pytest.mark.parametrize("order", UpdateOrder)
@pytest.mark.parametrize("crashes_first", [False, True])
@pytest.mark.parametrize("is_rejected", [False, True])
def test_replica_that_crashed_before_the_pull_failed_returns_to_its_old_version(order, crashes_first, is_rejected):
    wanted = settings(update=UpdateConfig(order=order))
    cluster = running(a_spec(restart=RestartPolicy()), wanted)
    if not crashes_first:
        cluster.run(a_spec("v2"), wanted)
    cluster.report(cluster.running()[0], TaskState.FAILED)
    cluster.run(a_spec("v2"), wanted)
    if is_rejected:
        cluster.broken.add("v2")
        cluster.rounds(15, SECOND)
    else:
        fail_pulls(cluster, 8)
    assert cluster.images() == ["v1"]
    cluster.run(a_spec("v3" if is_rejected else "v2"), wanted)
    cluster.settle()
    assert cluster.health().converged


@pytest.mark.parametrize("order", UpdateOrder)
@pytest.mark.parametrize("crashes_first", [False, True])
@pytest.mark.parametrize(
    "changed",
    [
        pytest.param(a_spec("v2", placement=on("node.labels.big==yes")), id="constraint"),
        pytest.param(a_spec(restart=RestartPolicy(), placement=on("node.labels.big==yes")), id="constraint alone"),
        pytest.param(a_spec("v2", reservations=Resources(nano_cpus=20 * 10**9)), id="reservation"),
    ],
)
def test_crashed_replica_runs_its_old_version_until_the_new_one_has_a_node(order, crashes_first, changed):
    wanted = settings(update=UpdateConfig(order=order))
    cluster = running(a_spec(restart=RestartPolicy()), wanted)
    if not crashes_first:
        cluster.run(changed, wanted)
    for _ in range(2):
        cluster.report(cluster.running()[0], TaskState.FAILED)
        cluster.run(changed, wanted)
        for _ in range(20):
            assert cluster.running() or requests_wait(cluster.view, cluster.service())
            cluster.round(SECOND)
        assert cluster.images() == ["v1"]
    big = cluster.join(2, cpus=32, labels={"big": "yes"})
    cluster.settle()
    assert [task.node_id for task in cluster.running()] == [big]


def test_task_of_a_superseded_release_is_not_untried():
    cluster = running()
    cluster.run(a_spec("v2"))
    _, superseded = cluster.live()
    cluster.run(a_spec("v3"))
    assert not has_untried_image(cluster.view, cluster.service(), superseded)
