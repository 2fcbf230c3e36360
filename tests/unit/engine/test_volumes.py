"""A task runs where its data is, and nobody finds data that isn't the slot's own."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import RaiseLevel, RemoveStack, Wake
from stackd.engine.slots.volumes import kept_volumes
from stackd.engine.state.taskstate import TaskState
from stackd.engine.state.values import SYSTEM, Availability, NodeTrouble, VolumeHome
from stackd.spec.stack import ContainerSpec, Mount, MountType, Placement, ServiceMode, UpdateOrder, WhenLost
from tests.support.builders.engine import NO_WAIT, QUICK, TaskSpec, ToyCluster, settings

NOWHERE = Placement(constraints=("node.hostname == none",))


def a_volume(name: str = "shop_data", **fields: object) -> Mount:
    return Mount(type=MountType.VOLUME, source=name, target="/data", **fields)


def a_database(image: str = "v1", *mounts: Mount, **fields: object) -> TaskSpec:
    return TaskSpec(container=ContainerSpec(image=image, mounts=mounts or (a_volume(),)), restart=NO_WAIT, **fields)


def running_on(cluster: ToyCluster, name: str = "shop_web") -> str:
    (task,) = cluster.running(name)
    return task.node_id


def number_of(node_id: str) -> int:
    return int(node_id.removeprefix("node"))


def the_reason(cluster: ToyCluster, name: str = "shop_web") -> tuple[str, str]:
    (waiting,) = [task for task in cluster.live(name) if cluster.state(task) is TaskState.PENDING]
    status = cluster.view.status_of(waiting.id)
    return status.reason, status.error


def a_running_database(wanted=None, nodes: int = 3, **fields: object) -> ToyCluster:
    cluster = ToyCluster(nodes=nodes, **fields)
    cluster.run(a_database(), wanted or settings(1))
    cluster.settle()
    return cluster


def test_the_database_of_a_dead_node_waits_and_goes_on_with_its_data() -> None:
    cluster = a_running_database()
    home = running_on(cluster)
    cluster.crash(number_of(home))
    cluster.rounds(50, SECOND)
    code, sentence = the_reason(cluster)
    assert code == "schedule.volume_elsewhere"
    host = f"host{number_of(home)}"
    assert f"its volume shop_data is on {host}, which is down" in sentence
    assert "stackd volume release shop_data" in sentence
    cluster.recover(number_of(home))
    cluster.settle()
    assert running_on(cluster) == home


def test_who_asks_for_it_starts_empty_elsewhere_and_never_finds_the_old_copy() -> None:
    cluster = a_running_database(settings(1, when_lost=WhenLost.EMPTY), nodes=2)
    home = running_on(cluster)
    cluster.crash(number_of(home))
    cluster.until(lambda: any(task.node_id != home for task in cluster.running()))
    cluster.recover(number_of(home))
    cluster.settle()
    elsewhere = running_on(cluster)
    cluster.crash(number_of(elsewhere))
    cluster.rounds(50, SECOND)
    assert "old data in a volume of the same name on 1 node" in the_reason(cluster)[1]


def test_services_that_share_a_lost_volume_start_empty_together() -> None:
    cluster = ToyCluster(nodes=2)
    may_be_lost = settings(1, when_lost=WhenLost.EMPTY)
    cluster.deploy(("api", a_database("api"), may_be_lost), ("web", a_database("web"), may_be_lost))
    cluster.settle()
    home = running_on(cluster)
    assert running_on(cluster, "shop_api") == home
    cluster.crash(number_of(home))
    cluster.until(lambda: any(task.node_id != home for task in cluster.live()))
    elsewhere = {task.node_id for name in ("shop_api", "shop_web") for task in cluster.live(name)}
    assert len(elsewhere) == 1
    assert home not in elsewhere


def test_a_drained_node_gives_its_database_to_nobody() -> None:
    cluster = a_running_database(settings(1, drain_start_first=True))
    home = running_on(cluster)
    cluster.drain(number_of(home))
    cluster.until(lambda: not cluster.running())
    assert "which is being drained" in the_reason(cluster)[1]
    cluster.drain(number_of(home), Availability.ACTIVE)
    cluster.settle()
    assert running_on(cluster) == home


def test_an_update_is_stop_first_and_stays_whatever_the_file_says() -> None:
    start_first = replace(QUICK, order=UpdateOrder.START_FIRST)
    cluster = a_running_database(settings(1, update=start_first))
    home = running_on(cluster)
    cluster.run(a_database("v2"), settings(1, update=start_first))

    def done() -> bool:
        assert len(cluster.running()) <= 1
        return cluster.images() == ["v2"]

    cluster.until(done)
    cluster.settle()
    assert running_on(cluster) == home


def test_each_slot_keeps_its_own_node() -> None:
    cluster = a_running_database(settings(3))
    homes = {task.slot: task.node_id for task in cluster.running()}
    assert len(set(homes.values())) == 3
    for image in ("v2", "v3"):
        cluster.run(a_database(image), settings(3))
        cluster.settle()
        assert {task.slot: task.node_id for task in cluster.running()} == homes


def test_services_that_share_a_volume_run_on_its_node() -> None:
    cluster = ToyCluster(nodes=4)
    cluster.deploy(("db", a_database(), settings(1)), ("backup", a_database("v2"), settings(1)))
    cluster.settle()
    assert running_on(cluster, "shop_db") == running_on(cluster, "shop_backup")


def test_what_never_started_binds_nobody() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.broken.add("v1")
    cluster.run(a_database(), settings(1))
    cluster.until(lambda: any(cluster.state(task) is TaskState.REJECTED for task in cluster.tasks()))
    home = cluster.tasks()[0].node_id
    cluster.drain(number_of(home))
    cluster.broken.clear()
    cluster.settle()
    assert running_on(cluster) != home


def test_a_task_that_ran_only_after_it_was_told_to_stop_leaves_data_also_if_its_record_goes_first() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(a_database(), settings(1))
    (first,) = cluster.live()
    cluster.run(a_database("v2"), settings(1))
    (second,) = [task for task in cluster.tasks() if task.id != first.id]
    cluster.run(a_database("v2"), settings(0))
    cluster.report(first, TaskState.SHUTDOWN, exit_code=0)
    cluster.report(second, TaskState.SHUTDOWN)
    assert not cluster.tasks()
    cluster.drain(number_of(first.node_id))
    cluster.run(a_database("v2"), settings(1))
    assert the_reason(cluster)[0] == "schedule.volume_elsewhere"


def test_tasks_that_ran_before_the_cluster_could_note_it_are_kept_where_they_are() -> None:
    cluster = a_running_database(level=1)
    assert not len(cluster.view.volumes)
    home = running_on(cluster)
    cluster.submit(RaiseLevel(level=FEATURE_LEVEL))
    (copy,) = cluster.view.volumes.values()
    assert (copy.name, copy.node_id) == ("shop_data", home)
    assert copy.since


def test_a_slot_that_was_moving_when_the_cluster_began_to_note_data_has_one_copy_in_the_end() -> None:
    cluster = a_running_database(nodes=2, level=1)
    former = running_on(cluster)
    cluster.drain(number_of(former), Availability.PAUSE)
    cluster.run(a_database("v2"), settings(1))
    cluster.submit(RaiseLevel(level=FEATURE_LEVEL))
    cluster.settle()
    present = running_on(cluster)
    assert present != former
    assert {copy.node_id: len(copy.holders) for copy in cluster.view.volumes.values()} == {former: 0, present: 1}


def test_a_fenced_task_that_may_run_on_takes_back_no_data_that_was_given_up() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(a_database(fence=True), settings(1, when_lost=WhenLost.EMPTY))
    cluster.settle()
    home = running_on(cluster)
    cluster.run(a_database("v2", fence=True, placement=NOWHERE), settings(1, when_lost=WhenLost.EMPTY))
    cluster.trouble(number_of(home), NodeTrouble(reason="no answer from its engine", unattended=True, lasting=True))
    cluster.until(lambda: "volume.given_up" in cluster.kinds())
    cluster.submit(Wake(services=(cluster.service().id,)))
    assert cluster.kinds().count("volume.given_up") == 1


def test_a_stack_that_is_deployed_again_has_its_data() -> None:
    cluster = a_running_database()
    home = running_on(cluster)
    cluster.submit(RemoveStack(name="shop", principal=SYSTEM))
    cluster.until(lambda: not cluster.services() and not len(cluster.view.services))
    cluster.run(a_database("v2"), settings(1))
    cluster.settle()
    assert running_on(cluster) == home


def test_global_services_have_a_copy_on_each_node() -> None:
    cluster = ToyCluster(nodes=3)
    cluster.run(a_database(), settings(mode=ServiceMode.GLOBAL))
    cluster.settle()
    assert len(cluster.running()) == 3
    assert {copy.node_id for copy in cluster.view.volumes.values()} == {"node1", "node2", "node3"}


@pytest.mark.parametrize(
    "mount",
    [
        Mount(type=MountType.BIND, source="/srv", target="/data"),
        Mount(type=MountType.VOLUME, target="/data"),
        a_volume(driver="rexray"),
        a_volume(driver_options=(("device", ":/export"), ("o", "addr=10.0.0.1"), ("type", "nfs"))),
        a_volume("scratch-{{.Task.ID}}"),
    ],
)
def test_volumes_that_are_the_same_everywhere_or_kept_by_nobody_bind_no_task(mount: Mount) -> None:
    assert kept_volumes(a_database("v1", mount)) == ()


def test_a_folder_of_the_host_under_a_volume_s_name_stays_on_its_node() -> None:
    mount = a_volume(driver="local", driver_options=(("device", "/srv/pg"), ("o", "bind"), ("type", "none")))
    assert kept_volumes(a_database("v1", mount)) == ("shop_data",)


def test_data_from_before_the_cluster_decides_where_each_slot_starts() -> None:
    cluster = ToyCluster(nodes=4)
    where = {1: "node3", 2: "node2"}
    homes = tuple(VolumeHome(volume="shop_data", service="shop_web", slot=slot, node_id=node) for slot, node in where.items())
    cluster.run(a_database(), settings(2), homes=homes)
    cluster.settle()
    assert {task.slot: task.node_id for task in cluster.running("shop_web")} == where
    elsewhere = replace(homes[0], node_id="node1")
    cluster.run(a_database("v2"), settings(2), homes=(elsewhere,))
    cluster.settle()
    assert {task.slot: task.node_id for task in cluster.running("shop_web")} == where
