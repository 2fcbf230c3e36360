"""Early health checks on Docker speed up only the versions that are proven (design/releases)."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.base.time import SECOND
from stackd.engine.forecast import forecast
from stackd.engine.state.task_state import EarlyCheck, TaskState
from stackd.engine.state.values import RolloutState
from stackd.manager.networks.endpoints import takes_traffic
from stackd.spec.stack import Mount, MountType, Route, UpdateOrder
from tests.support.builders.engine import ToyCluster, a_spec, settings
from tests.unit.engine.update.early_checks_support import CHECK, checked, on_docker, replicas

pytestmark = pytest.mark.slow

SERVE, RUN = EarlyCheck.SERVE, EarlyCheck.RUN


class CheckedImages(ToyCluster):
    """A cluster in which every image has CHECK."""

    def _report(self, status, state, message):
        interval = CHECK.interval_ns if state >= TaskState.STARTING else 0
        return replace(super()._report(status, state, message), check_interval_ns=interval)


def grants(cluster):
    return [task.early_check for task in cluster.live()]


@pytest.mark.parametrize(("order", "first"), [(UpdateOrder.START_FIRST, None), (UpdateOrder.STOP_FIRST, SERVE)])
def test_only_batches_after_the_first_run_on_an_early_check(order, first):
    wanted = replicas(5, order=order, parallelism=2)
    cluster = on_docker(checked("v1"), wanted)
    assert grants(cluster) == [SERVE] * 5
    cluster.run(checked("v2"), wanted)
    cluster.settle()
    assert grants(cluster) == [first, first, RUN, RUN, RUN]
    times = [cluster.view.status_of(task.id).running_at for task in cluster.live()]
    assert times[2] - times[1] >= 5 * SECOND > times[4] - times[2]


@pytest.mark.parametrize("order", UpdateOrder)
def test_release_that_crashes_after_a_few_seconds_touches_one_replica(order):
    cluster = on_docker(checked("v1"), replicas(3, order=order))
    cluster.run(checked("v2"), replicas(3, order=order))
    cluster.until(lambda: "v2" in cluster.images())
    cluster.rounds(40)
    assert [cluster.state(task) for task in cluster.live()].count(TaskState.READY) == 2, "the others pull meanwhile"
    cluster.report(next(task for task in cluster.running() if task.rollout), TaskState.FAILED)
    cluster.rounds(10, SECOND)
    assert cluster.view.rollouts.get(cluster.service().id).state is RolloutState.PAUSED
    assert cluster.images()[-2:] == ["v1", "v1"]


def test_update_waits_for_the_slowest_task_of_its_first_batch_which_may_serve_meanwhile():
    cluster = on_docker(checked("v1"), replicas(3, parallelism=2))
    cluster.run(checked("v2"), replicas(3, parallelism=2))
    cluster.until(lambda: cluster.images() == ["v1"])
    cluster.alive.clear()
    fast, slow, old, *_ = cluster.live()
    cluster.report(fast, TaskState.RUNNING)
    cluster.report(slow, TaskState.STARTING)
    assert not takes_traffic(cluster.view, slow)
    cluster.report(slow, TaskState.STARTING, serves_early=True)
    assert takes_traffic(cluster.view, slow)
    cluster.rounds(20, SECOND)
    assert old in cluster.live()


def test_replacements_and_added_replicas_of_a_proven_version_run_early():
    cluster = on_docker(checked("v1"), replicas(1))
    cluster.report(cluster.live()[0], TaskState.FAILED)
    cluster.settle()
    cluster.run(checked("v1"), replicas(2))
    assert grants(cluster) == [RUN, RUN]


@pytest.mark.parametrize(("source", "expected"), [("data", SERVE), ("other", None), ("", None)])
def test_first_start_on_a_writable_mount_gets_no_early_check(source, expected):
    mount = Mount(type=MountType.VOLUME, source=source and "data", target="/data")
    cluster = on_docker(checked("v1", mount), replicas(1))
    assert grants(cluster) == [None]
    cluster.run(checked("v2", replace(mount, source=source)), replicas(1))
    cluster.settle()
    assert grants(cluster) == [expected]


def test_plan_follows_the_same_rules():
    cluster = on_docker(checked("v1"), replicas(3))
    release = cluster.deployment(("web", checked("v2"), replicas(3)))
    (took,) = forecast(cluster.store.fork(), [release], cluster.now).settled_after.values()
    assert took / SECOND == pytest.approx(20, abs=1)


@pytest.mark.parametrize("order", UpdateOrder)
def test_check_of_the_image_gives_the_same_release_and_plan_as_one_in_the_file(order):
    def release(spec, kind):
        wanted = replicas(4, order=order)
        cluster = on_docker(spec("v1"), wanted, kind=kind)
        command = cluster.deployment(("web", spec("v2"), wanted))
        (planned,) = forecast(cluster.store.fork(), [command], cluster.now).settled_after.values()
        cluster.submit(command)
        cluster.settle()
        return planned, grants(cluster), [cluster.view.status_of(task.id).running_at for task in cluster.live()]

    assert release(a_spec, CheckedImages) == release(checked, ToyCluster) != release(a_spec, ToyCluster)


@pytest.mark.parametrize("delay", [0, 2])
def test_start_first_waits_once_for_an_early_crash_and_then_for_the_whole_delay(delay):
    wanted = replicas(3, order=UpdateOrder.START_FIRST, delay_ns=delay * SECOND)
    cluster = on_docker(checked("v1"), wanted)
    cluster.run(checked("v2"), wanted)
    cluster.settle()
    _, second, third = (cluster.view.status_of(task.id).running_at for task in cluster.live())
    assert 0.5 <= (third - second) / SECOND - delay < 0.8


def test_old_task_outlasts_the_monitor_period_of_an_unproven_image_that_has_its_own_check():
    wanted = replicas(3, order=UpdateOrder.START_FIRST)
    cluster = on_docker(a_spec("v1"), wanted, CheckedImages)
    cluster.run(a_spec("v2"), wanted)
    cluster.until(lambda: "v2" in cluster.images())
    cluster.rounds(40)
    assert cluster.images() == ["v1", "v2", "v1", "v1"]


def test_routed_task_on_a_new_mount_is_checked_early_once_it_listens():
    mount = Mount(type=MountType.VOLUME, source="data", target="/data")
    cluster = on_docker(checked("v1", mount), settings(routes=(Route(host="shop.test", port=80),)))
    (task,) = cluster.live()
    assert (task.early_check, task.early_check_ports) == (SERVE, (80,))
