"""Which anonymous volumes a backup covers, and which snapshots of other clusters a new service waits for."""

import pytest
from msgspec.structs import replace

from stackd.backup.snapshots import CONSISTENT_TAG, Snapshot, path_tag
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import RecordRestore, ReleaseVolume, ReportSurvey, ReportTasks, SetBackupTarget
from stackd.engine.state.status import VolumeBackup
from stackd.engine.state.values import SYSTEM, BackupTarget
from stackd.engine.state.values.data_identity import DataMount, TargetSurvey
from stackd.engine.state.volumes.backup_pauses import backup_pause
from stackd.engine.state.volumes.missing_volumes import open_restores
from stackd.engine.state.volumes.persistent_volumes import kept_volume_name
from stackd.manager.volumes.backup_policy import anonymous_companions, backup_warnings, scheduled_backups
from stackd.manager.volumes.histories import cluster_ids, foreign_backups, with_present_names
from stackd.spec.stack import BackupSettings, ContainerSpec, ServiceSettings, TaskSpec
from stackd.spec.stack.service import LogsAndCaches
from tests.unit.engine.volumes.task_data_support import NAMED, DataCluster

DATABASE = "/var/lib/postgresql/data"
TOO_HIGH = replace(NAMED, target="/var/lib/postgresql")
SCHEDULED = ServiceSettings(backup=BackupSettings(schedule="@daily"))
RESTORING = replace(SCHEDULED, restores_missing=True)


def a_snapshot(label, path="", *, cluster="lost", at=1):
    tags = (CONSISTENT_TAG, f"cluster:{cluster}", f"lineage:{label}", *([path_tag(path)] if path else ()))
    return Snapshot(id=f"{label}-{at}", at=at, label=label, tags=tags)


FORMER = a_snapshot(kept_volume_name("former", "shop_web", 1, DATABASE), DATABASE)


class Shop(DataCluster):
    """A new service with backups, whose target has `snapshots`."""

    def __init__(self, *mounts, settings=SCHEDULED, image="postgres:17", snapshots=()):
        super().__init__(2)
        target = BackupTarget(name="nas", location="/nas", sealed=b"", created_at=self.now)
        self.submit(SetBackupTarget(name="nas", target=target, principal=SYSTEM))
        self.run(TaskSpec(container=ContainerSpec(image=image, mounts=mounts)), settings)
        self.rounds(3, SECOND)
        assert not self.nodes_in_use()
        self.survey(*snapshots)

    def survey(self, *snapshots):
        foreign = foreign_backups(self.view, with_present_names(self.view, snapshots))
        self.submit(ReportSurvey(survey=TargetSurvey(target="nas", at=self.now, foreign=foreign)))
        self.rounds(10, SECOND)

    def name_at(self, path):
        return kept_volume_name(self.service().id, "shop_web", 1, path)

    def keep(self, *paths):
        (task,) = self.live()
        data = tuple(DataMount(name=self.name_at(path), target=path) for path in paths)
        self.submit(ReportTasks(node_id=task.node_id, statuses=(replace(self.view.status_of(task.id), data=data),)))

    def scheduled(self):
        return [backup.copy.target or backup.copy.name for backup in scheduled_backups(self.view)]


def test_schedule_and_command_cover_the_database_below_a_named_volume():
    shop = Shop(TOO_HIGH)
    shop.keep(DATABASE)
    assert shop.scheduled() == ["shop_data", DATABASE]
    (named,) = shop.view.copies_of("shop_data")
    assert [copy.target for copy in anonymous_companions(shop.view, named)] == [DATABASE]


def test_service_with_only_anonymous_volumes_backs_up_all_but_its_cache():
    shop = Shop(image="app:1")
    shop.keep("/files", "/app/cache")
    assert shop.scheduled() == ["/files"]
    assert not list(backup_warnings(shop.view, "shop"))


def test_cache_server_is_not_backed_up_and_says_how_to_change_that():
    shop = Shop(image="redis:7", settings=replace(SCHEDULED, has_compose_restart=True))
    shop.keep("/data")
    (warning,) = backup_warnings(shop.view, "shop")
    assert not shop.scheduled()
    assert "logs_and_caches: data" in warning.hint
    shop = Shop(image="redis:7", settings=replace(SCHEDULED, has_compose_restart=True, logs_and_caches=LogsAndCaches.DATA))
    shop.keep("/data")
    assert not list(backup_warnings(shop.view, "shop"))


def test_rebuilt_service_starts_on_the_node_of_its_restored_volume():
    shop = Shop(settings=RESTORING, snapshots=[FORMER])
    (awaited,) = open_restores(shop.view)
    assert (awaited.volume, shop.nodes_in_use()) == (shop.name_at(DATABASE), [])
    (other,) = {node.id for node in shop.view.nodes.values()} - {awaited.node_id}
    shop.submit(RecordRestore(name=awaited.volume, node=other, backup=VolumeBackup(target="nas"), principal=SYSTEM))
    shop.rounds(5, SECOND)
    assert shop.nodes_in_use() == [other]


def test_without_when_missing_a_person_chooses():
    shop = Shop(snapshots=[FORMER])
    (task,) = shop.live()
    assert f"`stackd volume restore {shop.name_at(DATABASE)} --from nas" in shop.view.status_of(task.id).error
    shop.submit(ReleaseVolume(name=shop.name_at(DATABASE), principal=SYSTEM))
    shop.rounds(5, SECOND)
    assert shop.nodes_in_use()


@pytest.mark.parametrize(
    ("mount", "snapshots"),
    [(TOO_HIGH, [a_snapshot("shop_data")]), (replace(NAMED, target=DATABASE), [a_snapshot("shop_data"), FORMER])],
    ids=["older backups lack it", "a named volume has taken its place"],
)
def test_rebuild_waits_for_no_anonymous_volume_that_cannot_return(mount, snapshots):
    shop = Shop(mount, settings=RESTORING, snapshots=snapshots)
    assert [restore.group for restore in open_restores(shop.view)] == [("shop_data",)]


def test_backup_of_a_namesake_does_not_hold_a_replica_that_has_already_run():
    shop = Shop()
    shop.survey(FORMER)
    shop.run(TaskSpec(container=ContainerSpec(image="postgres:17.1")), SCHEDULED)
    shop.rounds(20, SECOND)
    assert [task.spec for task in shop.running()] == [shop.service().spec]


def test_volume_that_began_empty_does_not_hide_the_backup_of_another_cluster():
    shop = Shop()
    shop.keep(DATABASE)
    shop.survey(FORMER)
    assert backup_pause(shop.view, shop.name_at(DATABASE)) is not None


def test_only_the_last_volume_of_another_cluster_counts_and_none_after_one_of_our_own():
    shop = Shop()
    later = a_snapshot(kept_volume_name("redeployed", "shop_web", 1, DATABASE), DATABASE, at=2)
    assert [entry.label for entry in with_present_names(shop.view, [later, FORMER])] == [shop.name_at(DATABASE), FORMER.label]
    ours = a_snapshot(later.label, DATABASE, cluster=cluster_ids(shop.view)[0], at=2)
    assert with_present_names(shop.view, [ours, FORMER]) == [ours, FORMER]
