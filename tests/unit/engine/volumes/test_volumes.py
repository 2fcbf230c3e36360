"""Tests of volume affinity: tasks run on the node with their data, and never mount stale data."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.base.time import SECOND
from stackd.engine.admit.inputs import ReleaseVolume, RemoveService, RemoveStack, Wake
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.volumes.locations import hold_volumes, reconcile_volumes
from stackd.engine.state.draft import drafting
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM, Availability, NodeCondition, VolumeLocation
from stackd.engine.state.volumes.persistent_volumes import persistent_volumes
from stackd.spec.stack import ContainerSpec, Mount, MountType, Placement, ServiceMode, UpdateOrder, WhenLost
from tests.support.builders.engine import NO_WAIT, QUICK, TaskSpec, ToyCluster, settings
from tests.unit.engine.volumes.volumes_support import (
    a_database,
    a_running_database,
    a_volume,
    number_of,
    pending_reason,
    running_on,
)

NOWHERE = Placement(constraints=("node.hostname == none",))


def test_task_with_a_volume_on_a_down_node_waits_for_that_node() -> None:
    cluster = a_running_database()
    volume_node = running_on(cluster)
    cluster.crash(number_of(volume_node))
    cluster.rounds(50, SECOND)
    code, message = pending_reason(cluster)
    assert code == "schedule.volume_elsewhere"
    host = f"host{number_of(volume_node)}"
    assert f"volume shop_data is on {host}, which is down" in message
    assert "stackd volume abandon shop_data" in message
    cluster.recover(number_of(volume_node))
    cluster.settle()
    assert running_on(cluster) == volume_node


def test_task_allowed_to_lose_its_volume_restarts_elsewhere_and_never_mounts_the_stale_copy() -> None:
    cluster = a_running_database(settings(1, when_lost=WhenLost.EMPTY), nodes=2)
    volume_node = running_on(cluster)
    cluster.crash(number_of(volume_node))
    cluster.until(lambda: any(task.node_id != volume_node for task in cluster.running()))
    cluster.recover(number_of(volume_node))
    cluster.settle()
    elsewhere = running_on(cluster)
    cluster.crash(number_of(elsewhere))
    cluster.rounds(50, SECOND)
    assert "an outdated copy of the volume is on 1 node" in pending_reason(cluster)[1]


def test_services_sharing_a_lost_volume_restart_on_the_same_node() -> None:
    cluster = ToyCluster(nodes=2)
    may_be_lost = settings(1, when_lost=WhenLost.EMPTY)
    cluster.deploy(("api", a_database("api"), may_be_lost), ("web", a_database("web"), may_be_lost))
    cluster.settle()
    volume_node = running_on(cluster)
    assert running_on(cluster, "shop_api") == volume_node
    cluster.crash(number_of(volume_node))
    cluster.until(lambda: any(task.node_id != volume_node for task in cluster.live()))
    elsewhere = {task.node_id for name in ("shop_api", "shop_web") for task in cluster.live(name)}
    assert len(elsewhere) == 1
    assert volume_node not in elsewhere


def test_task_with_a_volume_is_not_moved_off_a_drained_node() -> None:
    cluster = a_running_database(settings(1, drain_start_first=True))
    volume_node = running_on(cluster)
    cluster.drain(number_of(volume_node))
    cluster.until(lambda: not cluster.running())
    assert "which is being drained" in pending_reason(cluster)[1]
    cluster.drain(number_of(volume_node), Availability.ACTIVE)
    cluster.settle()
    assert running_on(cluster) == volume_node


def test_update_of_a_task_with_a_volume_is_always_stop_first_on_the_same_node() -> None:
    start_first = replace(QUICK, order=UpdateOrder.START_FIRST)
    cluster = a_running_database(settings(1, update=start_first))
    volume_node = running_on(cluster)
    cluster.run(a_database("v2"), settings(1, update=start_first))

    def done() -> bool:
        assert len(cluster.running()) <= 1
        return cluster.images() == ["v2"]

    cluster.until(done)
    cluster.settle()
    assert running_on(cluster) == volume_node


def test_each_slot_with_a_volume_stays_on_its_node_through_updates() -> None:
    apart = settings(3, per_node_mounts=("/data",))
    cluster = a_running_database(apart)
    homes = {task.slot: task.node_id for task in cluster.running()}
    assert len(set(homes.values())) == 3
    for image in ("v2", "v3"):
        cluster.run(a_database(image), apart)
        cluster.settle()
        assert {task.slot: task.node_id for task in cluster.running()} == homes


def test_services_that_share_a_volume_run_on_its_node() -> None:
    cluster = ToyCluster(nodes=4)
    cluster.deploy(("db", a_database(), settings(1)), ("backup", a_database("v2"), settings(1)))
    cluster.settle()
    assert running_on(cluster, "shop_db") == running_on(cluster, "shop_backup")


def test_task_that_never_started_does_not_pin_its_slot_to_a_node() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.broken.add("v1")
    cluster.run(a_database(), settings(1))
    cluster.until(lambda: any(cluster.state(task) is TaskState.REJECTED for task in cluster.tasks()))
    volume_node = cluster.tasks()[0].node_id
    cluster.drain(number_of(volume_node))
    cluster.broken.clear()
    cluster.settle()
    assert running_on(cluster) != volume_node


def test_earlier_task_without_the_volume_does_not_pin_its_slot_to_a_node() -> None:
    cluster = ToyCluster()
    cluster.run(TaskSpec(container=ContainerSpec(image="v1"), restart=NO_WAIT), settings(1))
    cluster.settle()
    cluster.report(cluster.running()[0], TaskState.FAILED, exit_code=1)
    cluster.settle()
    cluster.broken.add("v2")
    cluster.run(a_database("v2"), settings(1))
    cluster.until(lambda: any(cluster.state(task) is TaskState.REJECTED for task in cluster.tasks()))
    cluster.rounds(2)
    assert [copy for copy in cluster.view.volumes.values() if copy.since] == []


def test_volume_of_a_task_that_ran_while_stopping_stays_pinned_after_it_is_reaped() -> None:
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
    assert pending_reason(cluster)[0] == "schedule.volume_elsewhere"


def test_at_most_once_task_on_a_lost_node_does_not_pin_its_replica_to_a_released_volume() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(a_database(fence=True), settings(1, when_lost=WhenLost.EMPTY))
    cluster.settle()
    volume_node = running_on(cluster)
    cluster.run(a_database("v2", fence=True, placement=NOWHERE), settings(1, when_lost=WhenLost.EMPTY))
    cluster.report_condition(
        number_of(volume_node), NodeCondition(reason="no answer from its engine", unattended=True, lasting=True)
    )
    cluster.until(lambda: "volume.given_up" in cluster.event_kinds())
    cluster.submit(Wake(services=(cluster.service().id,)))
    assert cluster.event_kinds().count("volume.given_up") == 1


def test_redeployed_stack_returns_to_the_node_with_its_volume() -> None:
    cluster = a_running_database()
    volume_node = running_on(cluster)
    cluster.submit(RemoveStack(name="shop", principal=SYSTEM))
    cluster.until(lambda: not cluster.services() and not len(cluster.view.services))
    cluster.run(a_database("v2"), settings(1))
    cluster.settle()
    assert running_on(cluster) == volume_node


def test_removed_task_that_never_started_leaves_the_volume_to_the_redeployed_service() -> None:
    cluster = ToyCluster(nodes=1)
    cluster.run(a_database(), settings(2))
    (removed,) = (task for task in cluster.live() if task.slot == 1)
    cluster.crash(number_of(removed.node_id))
    cluster.submit(RemoveService(name="shop_web", principal=SYSTEM))
    cluster.run(a_database("v2"), settings(1))
    cluster.recover(number_of(removed.node_id))
    assert [cluster.state(task) for task in cluster.live()] == [TaskState.ASSIGNED]
    cluster.report(removed, TaskState.SHUTDOWN)
    (copy,) = cluster.view.copies_of("shop_data")
    assert [(one.service, one.slot) for one in copy.holders] == [("shop_web", 1), ("shop_web", 2)]


def test_old_task_of_a_moved_replica_leaves_its_copy_to_another_service_of_the_same_name() -> None:
    cluster = a_running_database(settings(1, when_lost=WhenLost.EMPTY), nodes=2)
    (old,), service = cluster.running(), cluster.service()
    cluster.crash(number_of(old.node_id))
    cluster.until(lambda: any(task.node_id != old.node_id for task in cluster.running()))
    namesake, task = replace(service, id="namesake"), replace(old, id="its-task", service_id="namesake")
    with drafting(cluster.view, cluster.view.now, None) as draft:
        for row in (namesake, task, replace(draft.status_of(old.id), id=task.id, state=TaskState.RUNNING)):
            draft.put(row)
        hold_volumes(draft, namesake, task, ("shop_data",))
        reconcile_volumes(SlotSet(draft, service, None))
        assert draft.volumes.get(f"shop_data@{old.node_id}").holders


def test_global_service_has_a_volume_copy_on_each_node() -> None:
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
def test_bind_anonymous_remote_and_per_task_volumes_do_not_pin_a_task(mount: Mount) -> None:
    assert persistent_volumes(a_database("v1", mount)) == ()


def test_local_volume_backed_by_a_host_directory_pins_its_task() -> None:
    mount = a_volume(driver="local", driver_options=(("device", "/srv/pg"), ("o", "bind"), ("type", "none")))
    assert persistent_volumes(a_database("v1", mount)) == ("shop_data",)


def test_replicas_start_on_the_nodes_that_the_deployment_says_already_have_their_volumes() -> None:
    cluster = ToyCluster(nodes=4)
    where = {1: "node3", 2: "node2"}
    homes = tuple(
        VolumeLocation(volume="shop_data", service="shop_web", slot=slot, node_id=node) for slot, node in where.items()
    )
    cluster.run(a_database(), settings(2), homes=homes)
    cluster.settle()
    assert {task.slot: task.node_id for task in cluster.running("shop_web")} == where
    elsewhere = replace(homes[0], node_id="node1")
    cluster.run(a_database("v2"), settings(2), homes=(elsewhere,))
    cluster.settle()
    assert {task.slot: task.node_id for task in cluster.running("shop_web")} == where


def test_pending_task_names_the_node_that_another_service_has_just_pinned_their_volume_to() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.deploy(("backup", a_database(placement=NOWHERE), settings(1)))
    cluster.deploy(("backup", a_database(placement=NOWHERE), settings(1)), ("web", a_database(), settings(1)))
    (task,) = cluster.live()
    assert f"volume shop_data is on host{number_of(task.node_id)}" in pending_reason(cluster, "shop_backup")[1]


@pytest.mark.parametrize("name", ["shop_data", "shop_data-{{.Task.Slot}}"])
@pytest.mark.parametrize("others", ["running", "scaled to 0", "drained"])
def test_release_of_a_lost_copy_leaves_the_copies_on_connected_nodes_to_their_replicas(name, others) -> None:
    cluster, member = ToyCluster(nodes=3), a_database("v1", a_volume(name), placement=Placement(max_per_node=1))
    cluster.run(member, settings(3))
    cluster.settle()
    before = {copy.key: copy for copy in cluster.view.volumes.values()}
    cluster.crash(3)
    if others == "scaled to 0":
        cluster.run(member, settings(0))
    elif others == "drained":
        cluster.drain(1)
    cluster.rounds(50, SECOND)
    cluster.submit(ReleaseVolume(name=name, principal=SYSTEM))
    after = {copy.node_id: cluster.view.volumes.get(key).holders for key, copy in before.items()}
    assert after["node3"] == ()
    assert all(copy.holders[0] in after[copy.node_id] for copy in before.values() if copy.node_id != "node3")
