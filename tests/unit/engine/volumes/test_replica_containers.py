"""Which container a replica's next task gets, and what the cluster stores for that."""

import pytest
from msgspec.structs import replace

from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import DAY
from stackd.engine.admit.inputs import (
    CreateService,
    FullPass,
    RaiseLevel,
    RemoveService,
    RollbackService,
    ScaleService,
    StageContent,
)
from stackd.engine.slots.volumes.container_handover import held_containers, predecessor_of
from stackd.engine.slots.volumes.container_records import CONTAINERS_KEPT
from stackd.engine.state.model import SpecRow
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM, PushedImage
from stackd.engine.state.volumes.outside_data import containers_with_data, is_same_container
from stackd.engine.state.volumes.replica_containers import keeps_container
from stackd.spec.stack import Dependency, Lifecycle, ServiceMode
from stackd.spec.stack.canary import CanarySettings
from stackd.spec.stack.digest import spec_digest
from stackd.spec.stack.image_pin import ImagePin, with_pin
from tests.support.builders.engine import TEST_USER, a_spec, on, once, settings
from tests.unit.engine.volumes.containers_support import (
    DATABASE,
    NEVER_READY,
    START_FIRST,
    UPLOADS,
    ContainerCluster,
    of_a_file,
    with_volume,
)
from tests.unit.engine.volumes.volumes_support import number_of

RESTARTING = of_a_file(has_compose_restart=True)


def with_orders(wanted=None, spec=None, **fields):
    cluster = ContainerCluster(wanted, spec, **fields)
    cluster.write("order", DATABASE)
    return cluster


def stop_and_start(cluster):
    cluster.set_stopped(stopped=True)
    assert not cluster.view.tasks
    cluster.restore()
    cluster.new_leader()
    cluster.set_stopped(stopped=False)


def crash_often(cluster):
    for _ in range(7):
        cluster.kill()


def found(cluster):
    return [data.folders for data in containers_with_data(cluster.view, cluster.service())]


@pytest.mark.parametrize("event", [crash_often, stop_and_start, ContainerCluster.restart])
@pytest.mark.parametrize(
    ("wanted", "lifecycle", "folders", "is_kept"),
    [
        (of_a_file(), Lifecycle.RECOVERING, (DATABASE,), True),
        (of_a_file(), Lifecycle.RECOVERING, (), False),
        (RESTARTING, Lifecycle.RECOVERING, (), True),
        (of_a_file(), Lifecycle.COMPOSE, (), True),
        (settings(), Lifecycle.SWARM, (DATABASE,), True),
    ],
    ids=["data", "plain", "restart", "compose", "without-defaults"],
)
def test_restart_keeps_the_container_of_the_services_that_count_on_it(event, wanted, lifecycle, folders, is_kept):
    cluster = ContainerCluster(wanted, a_spec(lifecycle=lifecycle))
    first = cluster.task
    cluster.write("order", *folders)
    event(cluster)
    assert cluster.task.id != first.id
    assert cluster.read() == ["order"] * is_kept
    assert cluster.held() == [cluster.task.id] * is_kept


def test_service_from_dockers_api_gets_a_new_container_on_any_node():
    cluster = ContainerCluster()
    cluster.submit(RemoveService(name="shop_web", principal=TEST_USER))
    cluster.wait()
    cluster.submit(StageContent(specs=(SpecRow(digest=spec_digest(a_spec()), spec=a_spec()),)))
    cluster.submit(
        CreateService(name="shop_web", stack="shop", spec=spec_digest(a_spec()), settings=settings(), principal=TEST_USER)
    )
    cluster.wait()
    cluster.write("order", DATABASE)
    assert (found(cluster), cluster.held()) == ([], [])
    cluster.lose_home()
    assert [cluster.files[task.id] for task in cluster.live()] == [[]]


def test_stopped_service_returns_to_its_node_although_another_is_emptier():
    cluster = with_orders()
    home = cluster.task.node_id
    cluster.deploy(("web", a_spec(placement=on(f"node.id == {home}")), settings(3)), stack="blog")
    cluster.set_stopped(stopped=True)
    assert found(cluster) == [(DATABASE,)]
    cluster.set_stopped(stopped=False)
    assert cluster.read() == ["order"]


def test_finding_of_the_last_report_counts():
    cluster = ContainerCluster()
    cluster.write("order", DATABASE, is_reported=False)
    stop_and_start(cluster)
    assert cluster.read() == ["order"]


def test_each_replica_of_a_global_service_keeps_its_container():
    cluster = ContainerCluster(of_a_file(mode=ServiceMode.GLOBAL))
    for task in cluster.running():
        cluster.write(task.node_id, UPLOADS, task=task)
    stop_and_start(cluster)
    assert [cluster.files[task.id] for task in cluster.running()] == [["node1"], ["node2"], ["node3"]]
    cluster.remove_node(3)
    assert len(cluster.view.replica_containers) == 2


@pytest.mark.parametrize(("folders", "overlaps"), [(None, True), ((), False), ((DATABASE,), False)])
def test_restart_starts_first_only_if_nothing_was_found(folders, overlaps):
    cluster = ContainerCluster(replace(RESTARTING, update=START_FIRST))
    if folders is not None:
        cluster.write("order", *folders)
    assert cluster.restart() is overlaps
    assert bool(cluster.view.status_of(cluster.task.id).container_from) is not overlaps
    assert cluster.held() == [cluster.task.id]


@pytest.mark.parametrize("folders", [(), (DATABASE,)])
def test_restart_stops_first_even_if_the_old_task_is_not_ready(folders):
    cluster = ContainerCluster(replace(RESTARTING, update=START_FIRST))
    cluster.write("order", *folders)
    cluster.report(cluster.task, TaskState.FAILED, exit_code=1)
    assert not cluster.restart()
    assert cluster.read() == ["order"]


def test_restart_has_no_canary_beside_data():
    cluster = with_orders(of_a_file(canary=CanarySettings()))
    assert not cluster.restart()
    assert cluster.read() == ["order"]
    assert "canary.skipped" in cluster.event_kinds()


@pytest.mark.parametrize(("folders", "is_kept"), [((), False), ((DATABASE,), True)])
def test_image_that_was_pushed_again_needs_a_forced_update_and_a_container_without_data(folders, is_kept):
    cluster = ContainerCluster(RESTARTING)
    cluster.write("order", *folders)
    cluster.put(
        replace(
            cluster.view.cluster,
            images=(PushedImage(name="v1:latest", content="archive", size_bytes=1, pushed_at=cluster.now),),
        )
    )
    cluster.kill()
    assert cluster.read() == ["order"]
    cluster.restart()
    assert cluster.read() == ["order"] * is_kept


def test_release_keeps_its_written_order_and_gets_a_new_container():
    cluster = with_orders(of_a_file(update=START_FIRST))
    cluster.run(a_spec("v2"), cluster.wanted)
    cluster.until(lambda: len(cluster.running()) == 2)
    cluster.wait()
    assert (cluster.read(), found(cluster)) == ([], [])


@pytest.mark.parametrize(("folders", "is_kept"), [((), False), ((DATABASE,), True)])
def test_task_id_in_the_spec_asks_for_a_new_container_unless_there_is_data(folders, is_kept):
    spec = a_spec()
    cluster = ContainerCluster(RESTARTING, replace(spec, container=replace(spec.container, hostname="{{.Task.ID}}")))
    cluster.write("order", *folders)
    cluster.kill()
    assert cluster.read() == ["order"] * is_kept


def roll_back_service(cluster):
    cluster.submit(RollbackService(name="shop_web", principal=TEST_USER))
    cluster.wait()


def roll_back_stack(cluster):
    cluster.release(a_spec(), back_from="v2")


def revert(cluster):
    cluster.release(a_spec(), back_from="v2", principal=SYSTEM)


@pytest.mark.parametrize("go_back", [roll_back_service, roll_back_stack, revert])
@pytest.mark.parametrize("update", [of_a_file().update, START_FIRST], ids=["stop-first", "start-first"])
def test_rollback_takes_the_old_container_back_and_keeps_the_other(go_back, update):
    cluster = with_orders(of_a_file(update=update, rollback=update))
    cluster.release(a_spec("v2"))
    left = cluster.task
    cluster.write("later", UPLOADS)
    go_back(cluster)
    assert (cluster.read(), found(cluster)) == (["order"], [(DATABASE,)])
    assert left.id in cluster.held()


@pytest.mark.parametrize("go_back", [roll_back_service, roll_back_stack, revert])
@pytest.mark.parametrize(("folders", "is_back"), [((DATABASE,), True), ((), False)], ids=["data", "other-files"])
def test_release_that_is_deployed_again_gets_the_data_that_its_rollback_has_left(go_back, folders, is_back):
    cluster = ContainerCluster(RESTARTING)
    cluster.release(a_spec("v2"))
    cluster.write("order", *folders)
    go_back(cluster)
    assert cluster.read() == []
    cluster.release(a_spec("v2"))
    assert cluster.read() == ["order"] * is_back


@pytest.mark.parametrize(("image", "is_back"), [("v2", False), (NEVER_READY, True)])
def test_old_file_gets_its_container_only_if_the_release_never_got_ready(image, is_back):
    cluster = with_orders()
    cluster.release(a_spec(image))
    cluster.release(a_spec())
    assert cluster.read() == ["order"] * is_back


def test_old_file_gets_its_container_after_a_release_that_crashed_at_once():
    cluster = with_orders()
    cluster.release(a_spec("flapping"))
    cluster.release(a_spec())
    assert cluster.read() == ["order"]


def test_container_is_not_started_again_after_its_replica_has_run_elsewhere():
    cluster = ContainerCluster(RESTARTING)
    cluster.write("stale")
    home = cluster.lose_home()
    cluster.recover(number_of(home))
    cluster.wait()
    cluster.release(a_spec(placement=on(f"node.id == {home}")))
    assert (cluster.task.node_id, cluster.read()) == (home, [])


def test_added_volume_is_filled_on_the_node_of_the_data_until_a_task_has_been_ready():
    cluster = with_orders(of_a_file(update=START_FIRST))
    cluster.release(with_volume(a_spec(NEVER_READY)))
    roll_back_service(cluster)
    cluster.write("second", DATABASE)
    cluster.release(with_volume(a_spec("v2")))
    cluster.kill()
    assert list(cluster.copies.values()) == [["order"], ["order", "second"]]


def test_added_volume_gets_the_data_of_a_stopped_service():
    cluster = with_orders()
    cluster.set_stopped(stopped=True)
    cluster.release(with_volume(a_spec("v2")))
    cluster.set_stopped(stopped=False)
    assert cluster.copies == {cluster.task.id: ["order"]}


def test_rollback_copies_nothing_into_the_volume_of_the_old_version():
    cluster = ContainerCluster(spec=with_volume(a_spec()))
    cluster.release(a_spec("v2"))
    cluster.write("later", DATABASE)
    roll_back_service(cluster)
    assert (cluster.images(), cluster.copies) == (["v1"], {})


def test_record_is_bounded_and_keeps_its_specs():
    cluster = with_orders(RESTARTING)
    first = cluster.task
    for number in range(2, 12):
        cluster.release(a_spec(f"v{number}"))
    cluster.round(DAY)
    cluster.submit(FullPass())
    assert first.id not in cluster.view.tasks
    assert len(cluster.held()) == CONTAINERS_KEPT
    assert first.id in cluster.held()
    assert first.spec in cluster.view.specs


def test_record_goes_with_its_slot_and_its_service():
    cluster = ContainerCluster(of_a_file(3), a_spec(lifecycle=Lifecycle.COMPOSE))
    assert len(cluster.held()) == 3
    cluster.release(a_spec(lifecycle=Lifecycle.COMPOSE), of_a_file(1))
    assert cluster.held() == [cluster.task.id]
    cluster.submit(RemoveService(name="shop_web", principal=TEST_USER))
    cluster.wait()
    assert not cluster.view.replica_containers


@pytest.mark.parametrize(("folders", "is_kept"), [((), False), ((DATABASE,), True)])
def test_scale_to_zero_keeps_only_a_container_with_data(folders, is_kept):
    cluster = ContainerCluster(RESTARTING)
    cluster.write("order", *folders)
    for replicas in (0, 1):
        cluster.submit(ScaleService(name="shop_web", replicas=replicas, principal=TEST_USER))
        cluster.wait()
    assert cluster.read() == ["order"] * is_kept


def test_replica_with_data_survives_a_scale_down_and_finds_its_container_after_a_stop():
    cluster = ContainerCluster(of_a_file(2))
    _, second = cluster.running()
    cluster.write("upload", UPLOADS, task=second)
    cluster.release(a_spec(), of_a_file(1))
    stop_and_start(cluster)
    assert (cluster.task.slot, cluster.read()) == (2, ["upload"])


def test_stateless_replicas_have_no_records():
    assert not ContainerCluster(of_a_file(5, has_compose_restart=True)).view.replica_containers


@pytest.mark.parametrize(
    ("is_old", "state", "is_kept"), [(False, "RUNNING", False), (True, "RUNNING", True), (False, "FAILED", True)]
)
def test_only_a_running_task_on_a_current_node_clears_a_finding(is_old, state, is_kept):
    cluster = with_orders()
    if is_old:
        cluster.describe_node(number_of(cluster.task.node_id), features=())
    cluster.report(cluster.task, TaskState[state], outside_data=())
    assert found(cluster) == [(DATABASE,)] * is_kept


def test_findings_of_the_previous_release_are_recorded_when_the_level_rises():
    cluster = with_orders(level=13)
    task = cluster.task
    assert (predecessor_of(cluster.view, task), held_containers(cluster.view, task.node_id)) == (None, None)
    assert found(cluster) == [(replace(DATABASE, database=""),)]
    cluster.submit(RaiseLevel(level=FEATURE_LEVEL))
    assert (cluster.held(), cluster.task) == ([task.id], task)
    stop_and_start(cluster)
    assert cluster.read() == ["order"]


def test_owner_of_a_network_keeps_its_container_once_a_sharer_has_data():
    cluster = ContainerCluster()
    sharer = of_a_file(depends_on=(Dependency(service="vpn"),))
    cluster.deploy(("vpn", a_spec(), of_a_file()), ("web", a_spec(network_of="vpn"), sharer))
    cluster.wait()
    assert not keeps_container(cluster.view, cluster.service("shop_vpn"), a_spec())
    cluster.write("order", DATABASE)
    assert keeps_container(cluster.view, cluster.service("shop_vpn"), a_spec())
    assert set(cluster.held()) == {cluster.task.id, cluster.running("shop_vpn")[0].id}


@pytest.mark.parametrize(
    ("changes", "local_ids", "is_same"),
    [
        ({"force": 1, "placement": on("node.role == worker"), "restart": once()}, (("node1", "a"),), True),
        ({}, (("node1", "a"), ("node2", "b")), True),
        ({}, (("node1", "b"),), False),
        ({"executor": "process"}, (("node1", "a"),), False),
    ],
)
def test_same_container_ignores_only_what_the_container_is_not_made_from(changes, local_ids, is_same):
    old = with_pin(a_spec(), ImagePin(local_ids=(("node1", "a"),)))
    assert is_same_container(old, with_pin(replace(old, **changes), ImagePin(local_ids=local_ids))) is is_same
