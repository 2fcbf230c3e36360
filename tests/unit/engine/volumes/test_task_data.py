"""Host folders and kept anonymous volumes are data, one directory has one writer, and hints keep what can be kept."""

import pytest
from msgspec.structs import replace

from stackd.api.agent.volumes import BACKUP_FEATURE
from stackd.base.time import DAY, SECOND
from stackd.engine.admit.inputs import MoveVolumes, ReleaseVolume, RemoveStack, RemoveVolume
from stackd.engine.schedule.fit import why_unfit
from stackd.engine.state.status import VolumeBackup
from stackd.engine.state.values import SYSTEM, NodeCondition, StackKeys
from stackd.engine.state.values.environments import DeployEnvironment
from stackd.engine.state.volumes.persistent_volumes import writable_folders
from stackd.manager.deploy.plan_failures import node_loss
from stackd.manager.views.services.placement import verdicts_on
from stackd.manager.views.volumes.data_warnings import planned_data_warnings
from stackd.manager.volumes.auto_restore import choose_restore_node, find_lost_volumes
from stackd.manager.volumes.backup_policy import paused_schedules, scheduled_backups
from stackd.spec.stack import (
    BackupSettings,
    Placement,
    Resources,
    ServiceMode,
    UpdateOrder,
    WhenLost,
)
from stackd.spec.stack.service import HostFolders
from tests.support.builders.engine import QUICK, settings
from tests.unit.engine.volumes.task_data_support import ANONYMOUS, COMPOSE, FOLDER, NAMED, DataCluster, of_postgres, on_host
from tests.unit.engine.volumes.volumes_support import a_database, number_of, pending_reason, running_on

ON_FILE_SERVER = replace(FOLDER, source="/nfs/db")

all_kinds = pytest.mark.parametrize("mount", [NAMED, FOLDER, ANONYMOUS], ids=["named", "folder", "anonymous"])


@all_kinds
def test_a_task_waits_for_the_node_with_its_data_as_the_forecast_says(mount):
    cluster = DataCluster(2).start(mount, **COMPOSE)
    forecast = node_loss(cluster.store, running_on(cluster))
    assert ([one.running for one in forecast.services], len(forecast.volumes)) == ([0], 1)
    home = cluster.lose_home()
    assert f"`stackd volume abandon {forecast.volumes[0].name}" in pending_reason(cluster)[1]
    cluster.recover(number_of(home))
    cluster.settle()
    assert running_on(cluster) == home


@all_kinds
def test_a_released_copy_is_reported_from_its_return_until_the_new_one_is_confirmed(mount):
    cluster = DataCluster(2).start(mount, **COMPOSE)
    home = cluster.lose_home()
    cluster.release()
    assert cluster.warnings() == []
    cluster.recover(number_of(home))
    cluster.settle()
    assert "may have newer writes" in cluster.warnings()[0]
    cluster.release(to=running_on(cluster))
    assert (cluster.warnings(), len(cluster.view.volumes)) == ([], 2)


@all_kinds
@pytest.mark.parametrize("cause", ["drain", "constraint", "full disk"])
def test_nothing_moves_a_task_off_a_connected_node_or_offers_to_drop_its_data(mount, cause):
    wanted = settings(drain_start_first=True)
    cluster = DataCluster(2).start(mount, wanted, **COMPOSE)
    home = running_on(cluster)
    if cause == "drain":
        cluster.drain(number_of(home))
    elif cause == "full disk":
        cluster.report_condition(number_of(home), NodeCondition(reason="no space left"))
    placement = on_host(3 - number_of(home)) if cause == "constraint" else Placement()
    cluster.start(mount, wanted, "v1" if cause == "drain" else "v2", placement=placement, **COMPOSE)
    assert set(cluster.nodes_in_use()) <= {home}
    waiting = next(task for task in cluster.live() if not task.node_id)
    said = [pending_reason(cluster)[1], *(one.change for one in verdicts_on(cluster.view, cluster.service(), waiting))]
    assert not [text for text in said if "volume abandon" in text and "copy the folder" not in text]
    assert ("no space left" in said[0]) == (cause == "full disk")


@pytest.mark.parametrize(
    ("mount", "fields", "wanted", "warns"),
    [
        (FOLDER, {}, {}, True),
        (FOLDER, COMPOSE, {"host_folders": HostFolders.SYNCED}, False),
        (FOLDER, COMPOSE, {"when_lost": WhenLost.EMPTY}, False),
        (ANONYMOUS, COMPOSE, {"when_lost": WhenLost.EMPTY}, False),
        (ON_FILE_SERVER, COMPOSE, {}, False),
        (replace(FOLDER, read_only=True), COMPOSE, {}, False),
    ],
)
def test_other_mounts_fail_over(mount, fields, wanted, warns):
    cluster = DataCluster(2).start(mount, settings(**wanted), **fields)
    home = cluster.lose_home()
    assert set(cluster.nodes_in_use()) == {"node1", "node2"} - {home}
    assert ["now uses the host folder /srv/db" in one for one in cluster.warnings()] == [True] * warns


def test_local_host_folders_pin_a_running_task_under_swarms_rules():
    cluster = DataCluster(2).start(FOLDER)
    before = cluster.running()
    assert cluster.start(FOLDER, settings(host_folders=HostFolders.LOCAL)).running() == before
    cluster.lose_home()
    assert cluster.nodes_in_use() == []


def test_a_folder_that_has_moved_to_a_file_server_no_longer_pins():
    cluster = DataCluster(2).start(FOLDER, **COMPOSE)
    cluster.shared = {"/srv/db"}
    cluster.start(FOLDER, image="v2", **COMPOSE).lose_home()
    assert cluster.nodes_in_use()


def test_the_folders_of_a_global_service_are_no_data():
    cluster = DataCluster(2).start(FOLDER, settings(0, mode=ServiceMode.GLOBAL), **COMPOSE)
    assert (len(cluster.running()), len(cluster.view.volumes)) == (2, 0)


def test_a_renamed_service_waits_for_its_folder_but_one_for_another_node_has_its_own():
    cluster = DataCluster(2).start(FOLDER, placement=on_host(1), **COMPOSE)
    cluster.lose_home()
    specs = {"renamed": Placement(), "second": on_host(2)}
    cluster.deploy(*((name, a_database("v1", FOLDER, placement=one, **COMPOSE), settings()) for name, one in specs.items()))
    cluster.rounds(20, SECOND)
    assert (cluster.nodes_in_use("shop_renamed"), cluster.nodes_in_use("shop_second")) == ([], ["node2"])


def test_a_copied_folder_takes_its_task_along_and_the_old_one_is_only_forgotten():
    cluster = DataCluster(1).start(FOLDER, **COMPOSE)
    cluster.join(2)
    cluster.drain(1)
    cluster.rounds(20, SECOND)
    cluster.release(to="node2")
    cluster.submit(RemoveVolume(name="/srv/db", node="node1", principal=SYSTEM))
    assert (running_on(cluster), [copy.key for copy in cluster.view.volumes.values()]) == ("node2", ["/srv/db@node2"])


@pytest.mark.parametrize("is_preview", [True, False])
def test_only_a_preview_takes_its_anonymous_volumes_with_it(is_preview):
    cluster, environment = DataCluster(), DeployEnvironment(preview_id="abc", preview_ns=DAY) if is_preview else None
    cluster.run(a_database("v1", ANONYMOUS, **COMPOSE), settings(2), environment=environment)
    cluster.rounds(20, SECOND)
    cluster.submit(RemoveStack(name="shop", principal=SYSTEM))
    cluster.rounds(20, SECOND)
    assert [copy.removing for copy in cluster.view.volumes.values()] == [is_preview] * 2


@pytest.mark.parametrize("lacking", [(), ("shop_data",)])
def test_an_external_volume_that_had_to_be_created_is_reported_until_it_is_confirmed(lacking):
    cluster = DataCluster()
    cluster.lacking = lacking
    cluster.run(a_database(), ignored_keys=(StackKeys(stack="shop", external_volumes=("shop_data",)),))
    cluster.settle()
    assert cluster.warnings() == [f"the external volume {name} was created empty on host1" for name in lacking]
    cluster.release(to="node1")
    assert cluster.warnings() == []


@pytest.mark.parametrize("fence", [False, True])
def test_a_plan_warns_of_a_restore_without_a_fence(fence):
    view = DataCluster().start(NAMED, settings(when_lost=WhenLost.RESTORE), fence=fence).view
    assert any("without `fence`" in one.message for one in planned_data_warnings(view, view, ["shop"])) is not fence


@pytest.mark.parametrize(("mount", "nodes", "running"), [(NAMED, 1, 1), (NAMED, 2, 2), (FOLDER, 1, 1), (ON_FILE_SERVER, 2, 1)])
def test_a_new_replica_of_a_database_waits_unless_it_has_its_own_directory_or_may_share(mount, nodes, running):
    mount, replicas = of_postgres(mount), running + 1
    cluster = DataCluster(nodes).start(mount).start(mount, settings(replicas))
    code, message = pending_reason(cluster)
    assert (len(cluster.running()), code, "shared: true" in message) == (running, "schedule.volume_shared", True)
    cluster.start(mount, settings(replicas, shares_data=True))
    assert (len(cluster.running()), cluster.warnings()) == (replicas, [])


def test_a_release_does_not_start_the_waiting_replica():
    cluster = DataCluster().start(of_postgres(NAMED), settings(2))
    cluster.start(of_postgres(NAMED), settings(2), "v2").rounds(30, SECOND)
    assert cluster.images() == ["v2"]


def test_replicas_that_already_share_a_database_are_replaced_with_a_warning():
    cluster = DataCluster().start(of_postgres(NAMED), settings(2, shares_data=True))
    assert cluster.start(of_postgres(NAMED), settings(2), "v2").images() == ["v2", "v2"]
    assert cluster.warnings() == ["shop_web.1 and shop_web.2 share the writable volume shop_data on host1"]


@pytest.mark.parametrize(
    ("change", "is_declared", "warnings"),
    [({}, False, 1), ({}, True, 0), ({"read_only": True}, False, 0), ({"subpath": "a"}, False, 0)],
)
def test_a_sidecar_never_waits(change, is_declared, warnings):
    cluster, mount = DataCluster(2), of_postgres(NAMED)
    sidecar = a_database("side", replace(mount, **change))
    cluster.deploy(("web", a_database("v1", mount), settings()), ("side", sidecar, settings(shares_data=is_declared)))
    cluster.settle()
    assert (running_on(cluster, "shop_side"), len(cluster.warnings())) == (running_on(cluster), warnings)


@all_kinds
def test_start_first_is_a_second_writer_unless_a_named_volume_rules_it_out(mount):
    cluster = DataCluster().start(mount, settings(update=replace(QUICK, order=UpdateOrder.START_FIRST)), **COMPOSE)
    assert len(cluster.warnings()) == (mount is not NAMED)


def test_data_is_neither_moved_nor_restored_to_a_node_without_room_for_all_its_users():
    cluster, three = DataCluster(), Resources(nano_cpus=3 * 10**9)
    cluster.deploy(*((name, a_database(name, reservations=three), settings()) for name in ("web", "side")))
    cluster.settle()
    users = cluster.services()
    cluster.join(2, cpus=4)
    cluster.describe_node(2, resources=Resources(nano_cpus=4 * 10**9), features=(BACKUP_FEATURE,))
    assert (why_unfit(cluster.view, users, "node1"), why_unfit(cluster.view, users[:1], "node2")) == ("", "")
    refusal = cluster.submit(MoveVolumes(names=("shop_data",), node="node1", to="node2", principal=SYSTEM))
    assert "insufficient resources on host2" in refusal.message
    assert [choose_restore_node(cluster.view, some, "node2") for some in (users, users[:1])] == [None, "node2"]


def test_a_node_that_is_down_fits_no_service():
    cluster = DataCluster().start(NAMED)
    cluster.join(2)
    assert why_unfit(cluster.view, cluster.services(), "node2") == ""
    cluster.crash(2)
    assert why_unfit(cluster.view, cluster.services(), "node2") == "the node does not accept tasks"


def beside_a_backed_up_volume(mount, when_lost=WhenLost.RESTORE, **options):
    cluster = DataCluster(2)
    wanted = settings(when_lost=when_lost, backup=BackupSettings(schedule="@daily", before="dump"), **options)
    cluster.run(a_database("v1", NAMED, replace(mount, target="/more"), **COMPOSE), wanted)
    cluster.settle()
    cluster.put(replace(cluster.view.copies_of("shop_data")[0], backup=VolumeBackup(target="nas", at=1, snapshot="a")))
    return cluster


@pytest.mark.parametrize("mount", [ANONYMOUS, FOLDER])
def test_a_restore_leaves_no_data_behind_that_has_no_backup(mount):
    cluster = beside_a_backed_up_volume(mount)
    assert any("despite `when_lost" in one for one in cluster.warnings())
    (other,) = {"node1", "node2"} - {cluster.lose_home()}
    assert not any(find_lost_volumes(cluster.view, cluster.now + DAY))
    cluster.submit(ReleaseVolume(name="shop_data", to=other, principal=SYSTEM))
    assert cluster.nodes_in_use() == []


def test_a_synced_folder_does_not_prevent_an_automatic_restore():
    cluster = beside_a_backed_up_volume(FOLDER, host_folders=HostFolders.SYNCED)
    cluster.lose_home()
    (lost,) = find_lost_volumes(cluster.view, cluster.now + DAY)
    assert [copy.name for copy in lost.copies] == ["shop_data"]


@pytest.mark.parametrize(("when_lost", "commands"), [(WhenLost.RESTORE, ["dump", ""]), (WhenLost.WAIT, ["dump", "dump"])])
def test_an_anonymous_volume_shares_the_dump_of_its_service_unless_it_is_restored_automatically(when_lost, commands):
    cluster = beside_a_backed_up_volume(ANONYMOUS, when_lost)
    assert [one.settings.before for one in scheduled_backups(cluster.view)] == commands


@pytest.mark.parametrize("mount", [ANONYMOUS, FOLDER])
def test_a_pause_is_listed_even_if_the_released_data_has_no_schedule_itself(mount):
    cluster = beside_a_backed_up_volume(mount, WhenLost.WAIT)
    (name,) = {copy.name for copy in cluster.view.volumes.values()} - {"shop_data"}
    cluster.lose_home()
    cluster.submit(ReleaseVolume(name=name, principal=SYSTEM))
    assert list(paused_schedules(cluster.view)) == [name]


def test_confirming_a_volume_that_was_created_empty_changes_nothing_else_about_it():
    cluster = DataCluster()
    cluster.lacking = ("shop_data",)
    cluster.run(a_database(), ignored_keys=(StackKeys(stack="shop", external_volumes=("shop_data",)),))
    cluster.settle()
    (before,) = cluster.view.volumes.values()
    cluster.release(to="node1")
    assert list(cluster.view.volumes.values()) == [replace(before, started_empty=False)]


@pytest.mark.parametrize(("field", "is_data"), [("{{.Task.Slot}}", True), ("{{.Task.ID}}", False), ("{{.Task.Name}}", False)])
def test_a_folder_that_each_task_gets_anew_is_not_data(field, is_data):
    spec = a_database("v1", replace(FOLDER, source=f"/srv/{field}"), **COMPOSE)
    assert bool(writable_folders(spec)) == is_data
