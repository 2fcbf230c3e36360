"""Nothing waits for logs and caches, and everything else stays protected (design/volumes)."""

import re
from pathlib import Path

import pytest
from msgspec.structs import replace

from stackd.base.time import SECOND
from stackd.engine.admit.inputs import Rejected, ReportCopies, UpdateNode
from stackd.engine.state.services.member_groups import has_members
from stackd.engine.state.values import Availability
from stackd.engine.state.values.data_identity import DiskState, FoundCopy, find_mismatch
from stackd.engine.state.volumes.copies import expected_copies
from stackd.manager.deploy.plan_failures import node_loss
from stackd.manager.views.nodes.members import member_problems
from stackd.manager.views.volumes.data_problems import data_problems
from stackd.spec.stack import BackupSettings, WhenLost
from stackd.spec.stack.service import HostFolders, LogsAndCaches, Membership
from stackd.spec.volumes.mount_targets import LOG_AND_CACHE_TARGETS
from tests.support.builders.engine import TEST_USER, settings
from tests.unit.engine.volumes.disposable_support import CACHE, LOGS, NAMED_CACHE, SOCKET, ImageVolumeCluster
from tests.unit.engine.volumes.task_data_support import ANONYMOUS, COMPOSE, FOLDER, NAMED, DataCluster, of_postgres
from tests.unit.engine.volumes.volumes_support import a_database, number_of, pending_reason, running_on

SLOT_CACHE = replace(CACHE, source="cache-{{.Task.Slot}}")
SLOT_DATA = replace(NAMED, source="data-{{.Task.Slot}}")
BACKUP = BackupSettings(schedule="@daily")
EMPTY = {"when_lost": WhenLost.EMPTY}
LINE = {
    "host_folders": HostFolders.LOCAL,
    "logs_and_caches": LogsAndCaches.DISPOSABLE,
    "update_group": "web",
    "members": Membership.WITH_DATA,
}
"""What the `defaults` line fills in for a log folder."""

disposable = pytest.mark.parametrize(
    ("mount", "wanted", "dialect"),
    [(LOGS, {}, COMPOSE), (LOGS, LINE, COMPOSE), (CACHE, {}, COMPOSE), (NAMED_CACHE, EMPTY, {}), (SLOT_CACHE, EMPTY, {})],
    ids=["folder", "defaults", "anonymous", "named", "slot"],
)


def accepts_deletion(cluster, name):
    """Return True if the node would start a task although the named data is gone."""
    (expected,) = (copy for copy in expected_copies(cluster.view, "node1") if copy.name == name)
    return find_mismatch(expected, FoundCopy(name=name, state=DiskState.ABSENT)) is None


def report_disk(cluster, state):
    found = tuple(FoundCopy(name=copy.name, state=state) for copy in cluster.view.volumes_on("node1"))
    cluster.submit(ReportCopies(node_id="node1", found=found))


@disposable
def test_task_fails_over_and_is_drained_back_without_a_warning_or_a_deletion(mount, wanted, dialect):
    cluster = DataCluster(2).start(mount, settings(**wanted), **dialect)
    forecast = node_loss(cluster.store, running_on(cluster))
    assert (forecast.services, forecast.volumes, forecast.left_behind) == ((), (), ())
    home = cluster.lose_home()
    cluster.recover(number_of(home))
    cluster.rounds(20, SECOND)
    assert running_on(cluster) != home
    cluster.drain(number_of(running_on(cluster)))
    cluster.rounds(20, SECOND)
    assert running_on(cluster) == home
    assert list(data_problems(cluster.view, cluster.now)) == []
    assert [copy.removing for copy in cluster.view.volumes.values()] == [False, False]
    assert [copy.node_id for copy in cluster.view.volumes.values() if copy.holders] == [home]


@disposable
def test_release_stays_with_its_cache_although_another_node_is_idle(mount, wanted, dialect):
    cluster = DataCluster().start(mount, settings(2, **wanted), **dialect)
    cluster.join(2)
    cluster.start(mount, settings(2, **wanted), "v2", **dialect)
    assert (cluster.images(), cluster.nodes_in_use()) == (["v2"] * 2, ["node1"] * 2)


@disposable
def test_deleted_copy_stops_no_start_and_is_no_problem(mount, wanted, dialect):
    cluster = DataCluster().start(mount, settings(**wanted), **dialect)
    report_disk(cluster, DiskState.OPAQUE)
    assert accepts_deletion(cluster, cluster.view.volumes_on("node1")[0].name)
    report_disk(cluster, DiskState.ABSENT)
    assert list(data_problems(cluster.view, cluster.now)) == []
    assert cluster.start(mount, settings(**wanted), "v2", **dialect).images() == ["v2"]


@pytest.mark.parametrize(
    ("mounts", "wanted"),
    [
        *(([replace(LOGS, target=path)], {}) for path in ("/var/log/mysql", "/var/cache/bind", "/kafka-logs", "/cache/db")),
        ([LOGS], {"host_folders": HostFolders.LOCAL}),
        ([LOGS], {"backup": replace(BACKUP, folders=("/var/log/nginx",))}),
        ([CACHE], {"logs_and_caches": LogsAndCaches.DATA}),
        ([CACHE], {"backup": BACKUP, "when_lost": WhenLost.RESTORE}),
        ([NAMED_CACHE], {}),
        ([NAMED_CACHE], {"backup": BACKUP, **EMPTY}),
        ([replace(LOGS, target="/data"), LOGS], {}),
        ([LOGS, of_postgres(replace(FOLDER, source="/nfs/db"))], {}),
    ],
)
def test_everything_else_stays_protected(mounts, wanted):
    cluster = DataCluster()
    cluster.run(a_database("v1", *mounts, **COMPOSE), settings(**wanted))
    cluster.settle()
    report_disk(cluster, DiskState.OPAQUE)
    (copy,) = cluster.view.volumes.values()
    assert not accepts_deletion(cluster, copy.name)
    cluster.join(2)
    cluster.drain(1)
    cluster.rounds(20, SECOND)
    assert cluster.nodes_in_use() == []


@pytest.mark.parametrize(("target", "is_disposable"), [("/uploads", True), ("/var/lib/mysql", False)])
def test_logs_beside_an_images_volume_are_disposable_unless_that_is_a_database(target, is_disposable):
    cluster = ImageVolumeCluster(1, target).start(LOGS, settings(**LINE), **COMPOSE)
    report_disk(cluster, DiskState.OPAQUE)
    accepted = [copy.name for copy in cluster.view.volumes.values() if accepts_deletion(cluster, copy.name)]
    assert accepted == ["/srv/logs"] * is_disposable


@pytest.mark.parametrize(("other", "nodes"), [(EMPTY, ["node2"]), ({}, [])])
def test_services_leave_a_shared_named_cache_only_together(other, nodes):
    cluster = DataCluster()
    spec = a_database("v1", NAMED_CACHE)
    cluster.deploy(("web", spec, settings(**EMPTY)), ("side", spec, settings(**other)))
    cluster.settle()
    cluster.join(2)
    cluster.join(3)
    cluster.drain(1)
    cluster.rounds(20, SECOND)
    assert cluster.nodes_in_use() == cluster.nodes_in_use("shop_side") == nodes


def test_folder_is_not_created_again_if_it_is_another_services_data():
    cluster = DataCluster()
    archive = a_database("v1", replace(LOGS, target="/data"), **COMPOSE)
    cluster.deploy(("web", a_database("v1", LOGS, **COMPOSE), settings()), ("archive", archive, settings()))
    cluster.settle()
    report_disk(cluster, DiskState.OPAQUE)
    assert not accepts_deletion(cluster, "/srv/logs")


@pytest.mark.parametrize(
    ("mount", "hint", "wanted"),
    [(FOLDER, "host_folders: synced", {"host_folders": HostFolders.SYNCED}), (ANONYMOUS, "when_lost: empty", EMPTY)],
)
def test_waiting_task_names_the_setting_that_frees_it_unless_it_is_a_database(mount, hint, wanted):
    cluster = DataCluster(2).start(mount, **COMPOSE)
    cluster.lose_home()
    assert hint in pending_reason(cluster)[1]
    assert cluster.start(mount, settings(**wanted), **COMPOSE).nodes_in_use()
    database = DataCluster(2).start(of_postgres(mount), **COMPOSE)
    database.lose_home()
    assert hint not in pending_reason(database)[1]


@pytest.mark.parametrize(
    ("mounts", "wanted", "are_members"),
    [
        ([LOGS, SOCKET], LINE, False),
        ([SLOT_CACHE], EMPTY, False),
        ([SLOT_DATA], {"members": Membership.NEVER}, False),
        ([SLOT_CACHE], {}, True),
        ([SLOT_DATA], EMPTY, True),
        ([SLOT_CACHE, NAMED], EMPTY, True),
        ([LOGS], {"update_group": "web"}, True),
    ],
)
def test_only_members_refuse_the_drain_of_their_common_node(mounts, wanted, are_members):
    cluster = DataCluster()
    cluster.run(a_database("v1", *mounts), settings(2, **wanted))
    cluster.settle()
    assert has_members(cluster.view, cluster.service()) is are_members
    reply = cluster.submit(UpdateNode(id="node1", availability=Availability.DRAIN, principal=TEST_USER))
    has_own_copies = LOGS not in mounts
    assert isinstance(reply, Rejected) is (are_members and has_own_copies)


@pytest.mark.parametrize(("target", "are_members"), [("/cache", False), ("/state", True)])
def test_an_images_volume_counts_for_membership(target, are_members):
    cluster = ImageVolumeCluster(3, target).start(LOGS, settings(3, **LINE), **COMPOSE)
    assert has_members(cluster.view, cluster.service()) is are_members


def test_release_reaches_all_replicas_with_a_log_folder_while_a_host_is_down():
    cluster = DataCluster(3).start(LOGS, settings(3, **LINE))
    cluster.crash(3)
    cluster.start(LOGS, settings(3, **LINE), "v2").settle()
    assert [cluster._image(task) for task in cluster.live()] == ["v2"] * 3


def test_the_hinted_switch_frees_a_waiting_release():
    cluster = DataCluster(3).start(SLOT_DATA, settings(3))
    cluster.crash(3)
    assert "v2" not in cluster.start(SLOT_DATA, settings(3), "v2").images()
    (problem,) = member_problems(cluster.view)
    assert "`x-stackd: {update: {members: never}}`" in problem.next
    cluster.start(SLOT_DATA, settings(3, members=Membership.NEVER), "v2")
    assert (cluster.images().count("v2"), list(member_problems(cluster.view))) == (2, [])


def test_the_reference_lists_exactly_the_disposable_paths():
    page = (Path(__file__).parents[4] / "docs/specification/volumes.md").read_text()
    section = page.partition("## Logs and caches")[2].partition("\n## ")[0]
    assert set(re.findall(r"`(/[^`]+)`", section)) == LOG_AND_CACHE_TARGETS


@pytest.mark.parametrize("mount", [NAMED_CACHE, SLOT_CACHE], ids=["named", "slot"])
def test_replica_that_moves_no_longer_holds_the_cache_that_it_leaves(mount):
    cluster = DataCluster(2).start(mount, settings(**EMPTY))
    home = running_on(cluster)
    cluster.drain(number_of(home))
    cluster.until(lambda: set(cluster.nodes_in_use()) - {home})
    (target,) = set(cluster.nodes_in_use()) - {home}
    assert {copy.node_id: bool(copy.holders) for copy in cluster.view.volumes.values()} == {home: False, target: True}
