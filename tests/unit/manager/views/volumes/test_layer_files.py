"""The warnings about files outside volumes, and the cluster's part in their rescue."""

from __future__ import annotations

import shlex
from typing import Any

import pytest
from msgspec.structs import replace

from stackd.base.errors import SpecErrors
from stackd.engine.admit.inputs import RemoveStack, SetStopped, StartOneOff
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.layers import DataFolder, LayerReport
from stackd.engine.state.volumes.layers import layer_owner, rescuable_folders
from stackd.manager.notify.topics import topics_of
from stackd.manager.views.volumes.layer_files import layer_problems
from stackd.spec.stack import Mount, MountType, ServiceMode, TaskSpec
from tests.support.builders.engine import TEST_USER, ToyCluster, a_spec, settings
from tests.support.builders.extension_keys import merged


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
