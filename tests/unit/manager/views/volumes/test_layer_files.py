"""The warnings about files outside volumes, and the cluster's part in their rescue."""

from __future__ import annotations

import shlex
from typing import Any

import pytest
from msgspec.structs import replace

from stackd.base.errors import SpecErrors
from stackd.base.time import DAY
from stackd.engine.admit.inputs import RemoveStack, SetStopped, StartOneOff
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.layers import DataFolder, LayerReport
from stackd.engine.state.volumes.layers import layer_owner, rescuable_folders
from stackd.manager.notify.topics import topics_of
from stackd.manager.views.volumes.layer_files import layer_problems, layer_warnings
from stackd.spec.stack import Mount, MountType, ServiceMode, ServiceSettings, TaskSpec, WhenLost
from tests.support.builders.engine import TEST_USER, ToyCluster, a_spec, settings
from tests.support.builders.extension_keys import merged
from tests.unit.engine.volumes.containers_support import DATABASE, ContainerCluster, of_a_file
from tests.unit.engine.volumes.volumes_support import number_of


def a_cluster(**options: Any) -> ToyCluster:
    cluster = ToyCluster(3, **options)
    cluster.run()
    cluster.settle()
    return cluster


def a_layer(cluster: ToyCluster, name: str = "layer-a", ended_at: int = 5, path: str = "/data", **facts: bool) -> LayerReport:
    owner = layer_owner(cluster.view, cluster.service())
    folders = (DataFolder(path=path, **facts),)
    return LayerReport(name=name, stack="shop", service="shop_web", owner=owner, ready_at=1, ended_at=ended_at, folders=folders)


def with_volume() -> TaskSpec:
    mount = Mount(type=MountType.VOLUME, source="shop_data", target="/data")
    return replace(a_spec(), container=replace(a_spec().container, mounts=(mount,)))


def test_folder_on_two_nodes_gives_one_warning_that_is_not_notified() -> None:
    cluster = a_cluster()
    for number in (1, 2):
        cluster.describe_node(number, layers=(a_layer(cluster, f"layer-{number}", path="/Ann's $files"),))
    (problem,) = layer_problems(cluster.view)
    assert {"layer-1:/Ann's $files/.", "layer-2:/Ann's $files/."} < set(shlex.split(problem.next.split("`")[3]))
    assert problem.level == "know"
    assert not topics_of(cluster.view, [problem])


def test_database_that_served_longest_is_proposed_and_any_copy_ends_the_warning() -> None:
    cluster = a_cluster()
    longest = a_layer(cluster, "layer-long", 100, has_database=True)
    cluster.describe_node(1, layers=(a_layer(cluster, has_database=True), longest))
    (problem,) = layer_problems(cluster.view)
    assert "stackd cp layer-long:" in problem.next
    assert "other versions are in layer-a" in problem.next
    cluster.describe_node(1, layers=(a_layer(cluster, has_database=True, is_copied=True), longest))
    assert not list(layer_problems(cluster.view))


def test_only_a_copy_after_the_volume_is_a_rescue() -> None:
    cluster = a_cluster()
    layer = a_layer(cluster)
    cluster.describe_node(1, layers=(layer,))
    assert rescuable_folders(cluster.view, layer) == ()
    cluster.run(with_volume())
    assert rescuable_folders(cluster.view, layer) == ("/data",)
    (problem,) = layer_problems(cluster.view)
    assert "deploy it" not in problem.next


def test_later_stack_of_the_same_name_inherits_no_files() -> None:
    cluster = a_cluster()
    cluster.describe_node(1, layers=(a_layer(cluster),))
    cluster.submit(RemoveStack(name="shop", principal=TEST_USER))
    cluster.settle()
    cluster.run()
    assert not list(layer_problems(cluster.view))


def test_jobs_are_not_looked_at() -> None:
    cluster = ToyCluster()
    cluster.run(wanted=settings(mode=ServiceMode.REPLICATED_JOB))
    assert not layer_owner(cluster.view, cluster.service())


def test_service_starts_on_the_node_where_a_command_has_filled_its_new_volume() -> None:
    cluster = a_cluster()
    cluster.submit(SetStopped(stopped=True, services=("shop_web",), principal=TEST_USER))
    cluster.until(lambda: not cluster.tasks())
    cluster.run(with_volume())
    cluster.crash(1)
    cluster.submit(StartOneOff(name="copy", service="shop_web", command=("tar",), principal=TEST_USER))
    cluster.rounds(30)
    (copy,) = cluster.tasks("copy")
    if cluster.running("copy"):
        cluster.report(copy, TaskState.COMPLETE, exit_code=0)
    cluster.recover(1)
    cluster.submit(SetStopped(stopped=False, services=("shop_web",), principal=TEST_USER))
    cluster.until(lambda: bool(cluster.running()))
    assert [task.node_id for task in cluster.running()] == [copy.node_id]


def test_disposable_path_must_be_absolute() -> None:
    with pytest.raises(SpecErrors, match="no absolute path"):
        merged(b"services: {web: {image: app, x-stackd: {volumes: {disposable: [uploads]}}}}")


def report_layers(cluster: ContainerCluster, *tasks: Task, folder: DataFolder = DATABASE) -> None:
    """Report the containers of tasks that are all on one node."""
    layers = []
    for task in tasks:
        ended_at = 0 if task in cluster.running() else cluster.now
        layers.append(replace(a_layer(cluster, f"layer-{task.id}", ended_at), task_id=task.id, folders=(folder,)))
    cluster.describe_node(number_of(tasks[0].node_id), layers=tuple(layers))


@pytest.mark.parametrize("is_stopped", [False, True])
@pytest.mark.parametrize(
    ("wanted", "effect"),
    [
        (of_a_file(), "the service waits if host1 is drained or lost"),
        (of_a_file(when_lost=WhenLost.EMPTY), "it is left behind if host1 is drained or lost"),
        (of_a_file(2), "a replica waits if host1 is drained, and starts without its part if that node is lost"),
    ],
)
def test_warning_about_data_says_beforehand_what_happens_without_its_node(
    wanted: ServiceSettings, effect: str, *, is_stopped: bool
) -> None:
    cluster = ContainerCluster(wanted, nodes=1)
    task = cluster.running()[0]
    cluster.write("order", DATABASE, task=task)
    cluster.set_stopped(stopped=is_stopped)
    report_layers(cluster, task)
    (problem,) = layer_problems(cluster.view)
    assert problem.what == "shop_web keeps the database /data/shop.db, outside its volumes"
    assert problem.why.endswith(effect)


@pytest.mark.parametrize("has_restart", [False, True])
def test_warning_about_other_files_says_whether_a_restart_keeps_them(*, has_restart: bool) -> None:
    cluster = ContainerCluster(of_a_file(has_compose_restart=has_restart))
    cluster.write("note")
    report_layers(cluster, cluster.task, folder=DataFolder(path="/data"))
    (problem,) = layer_problems(cluster.view)
    assert ("survives a restart" in problem.why) is has_restart


def test_data_that_a_rollback_has_left_is_offered_for_a_week() -> None:
    cluster = ContainerCluster(nodes=1)
    cluster.write("order", DATABASE)
    cluster.release(a_spec("v2"))
    left = cluster.task
    cluster.write("later", DATABASE)
    cluster.release(a_spec(), back_from="v2")
    report_layers(cluster, left, cluster.task)
    _, problem = layer_problems(cluster.view)
    assert "has left a database behind" in problem.what
    assert f"`stackd cp layer-{left.id}:/data/. layer-{left.id}`" in problem.next
    cluster.round(8 * DAY)
    cluster.join(2)
    assert len(list(layer_problems(cluster.view))) == 1


@pytest.mark.parametrize(("spec", "is_warned"), [(replace(a_spec(), force=1), True), (with_volume(), False)])
def test_plan_warns_of_data_unless_it_adds_the_volume(spec: TaskSpec, *, is_warned: bool) -> None:
    cluster = ContainerCluster()
    cluster.write("order", DATABASE)
    report_layers(cluster, cluster.task)
    before = cluster.store.freeze().view
    cluster.release(spec)
    warnings = layer_warnings(before, cluster.view, {"shop"})
    assert ["survives a restart" in warning.message for warning in warnings] == [True] * is_warned
