"""What the cluster does once a node reports that a running task has written an anonymous volume."""

import pytest
from msgspec.structs import replace

from stackd.base.time import SECOND
from stackd.engine.admit.inputs import ReportTasks
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.data_identity import DataMount
from stackd.engine.state.volumes.persistent_volumes import kept_volume_name
from stackd.spec.stack import ServiceSettings, UpdateConfig, UpdateOrder
from tests.support.builders.engine import a_spec
from tests.unit.engine.volumes.task_data_support import DataCluster

START_FIRST = ServiceSettings(replicas=1, update=UpdateConfig(order=UpdateOrder.START_FIRST))


def a_cluster(settings=START_FIRST):
    cluster = DataCluster(3)
    cluster.run(a_spec("v1"), settings)
    cluster.rounds(30, SECOND)
    return cluster


def report(cluster, task, **fields):
    status = replace(cluster.view.status_of(task.id), **fields)
    cluster.submit(ReportTasks(node_id=task.node_id, statuses=(status,)))


def write_volume(cluster, task):
    name = kept_volume_name(task.service_id, "shop_web", task.slot, "/data")
    report(cluster, task, data=(DataMount(name=name, target="/data"),))


def overlaps(cluster):
    """Finish an update, and return True if two tasks have run at once."""
    counts = []
    for _ in range(40):
        cluster.rounds(1, SECOND)
        states = [cluster.view.status_of(task.id).state for task in cluster.view.tasks.values()]
        counts.append(sum(state in (TaskState.STARTING, TaskState.RUNNING) for state in states))
    return max(counts) > 1


def test_service_that_has_written_nothing_starts_first_and_fails_over():
    cluster = a_cluster()
    cluster.run(a_spec("v2"), START_FIRST)
    assert overlaps(cluster)
    home = cluster.lose_home()
    assert cluster.nodes_in_use() not in ([], [home])


@pytest.mark.parametrize("has_begun", [False, True])
def test_successor_starts_on_the_same_node_after_the_writer_has_stopped(has_begun):
    cluster = a_cluster()
    (old,) = cluster.live("shop_web")
    if not has_begun:
        write_volume(cluster, old)
    cluster.run(a_spec("v2"), START_FIRST)
    if has_begun:
        write_volume(cluster, old)
    assert not overlaps(cluster)
    (new,) = cluster.live("shop_web")
    assert new.spec != old.spec
    assert new.node_id == old.node_id
    assert cluster.view.status_of(new.id).state is TaskState.RUNNING


@pytest.mark.parametrize(("disposable", "waits"), [((), True), (("/data",), False)])
def test_written_volume_waits_for_its_node(disposable, waits):
    cluster = a_cluster(replace(START_FIRST, disposable_paths=disposable))
    write_volume(cluster, *cluster.live("shop_web"))
    cluster.lose_home()
    assert bool(cluster.nodes_in_use()) is not waits
