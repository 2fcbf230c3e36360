"""Which snapshot is a volume's latest, and when a new volume waits for another cluster's backup."""

import asyncio

import pytest
from msgspec.structs import replace

from stackd.api.agent.volumes import BackUp
from stackd.api.control.backups import RESUME_BACKUPS, ResumeBackupsRequest
from stackd.backup.histories import is_forked
from stackd.base.errors import Refused
from stackd.engine.admit.inputs import (
    RecordRestore,
    ReleaseVolume,
    RemoveStack,
    RemoveVolume,
    ReportClusterRestore,
    ReportCopies,
    ReportSurvey,
    ReportVolumes,
    SetBackupTarget,
)
from stackd.engine.state.status import VolumeBackup
from stackd.engine.state.values import SYSTEM, BackupTarget
from stackd.engine.state.values.data_identity import DataIdentity, DiskState, FoundCopy, TargetSurvey
from stackd.manager.volumes.backup_policy import backup_warnings
from stackd.manager.volumes.backups import VolumeBackups
from stackd.manager.volumes.choice import Need, choose_snapshot
from stackd.manager.volumes.histories import foreign_backups, history_of
from stackd.manager.volumes.surveys import TargetSurveyor
from stackd.spec.stack import ServiceSettings, ServiceSpec, StackSpec
from tests.support.builders.engine import ToyCluster, settings
from tests.support.builders.live_manager import ANN
from tests.unit.engine.volumes.volumes_support import a_database, a_running_database, a_volume, pending_reason
from tests.unit.manager.volumes.backup_handlers_support import beside
from tests.unit.manager.volumes.backup_pauses_support import SCHEDULE, paused, scheduled_work
from tests.unit.manager.volumes.histories_support import NAME, a_snapshot, back_up, the_copy

LOST = ("cluster:lost", "lineage:theirs", "generation:1", "number:5")


def latest(cluster, *snapshots):
    copy = next(iter(cluster.view.volumes.values()), None)
    return choose_snapshot(cluster.view, Need(NAME, copy), sorted(snapshots, key=lambda one: -one.at)).snapshot.id


def test_restored_cluster_reads_the_history_of_its_original_but_continues_its_own():
    cluster = a_running_database()
    recorded = back_up(cluster, 1)
    later, drill = a_snapshot(2, recorded.tags), a_snapshot(3, ("cluster:drill", *recorded.tags[2:]))
    cluster.submit(ReportClusterRestore())
    assert latest(cluster, recorded, later, drill) == "s2"
    found = recorded, later, drill, (own := back_up(cluster, 4)), a_snapshot(5, recorded.tags)
    assert (latest(cluster, *found), history_of(cluster.view, the_copy(cluster)).select(found)) == ("s4", [own])


def test_new_cluster_does_not_choose_between_the_histories_of_two_others():
    cluster, found = ToyCluster(), [a_snapshot(1, ()), a_snapshot(2, LOST)]
    assert latest(cluster, *found) == "s2"
    with pytest.raises(Refused, match=r"several histories, whose latest are s3.*s2"):
        latest(cluster, *found, a_snapshot(3, ("cluster:drill", *LOST[1:])))


def test_backup_by_a_clone_of_the_cluster_is_noticed_and_is_not_taken_for_the_latest():
    cluster = a_running_database()
    cluster.put(replace(the_copy(cluster), identity=DataIdentity(lineage="ours")))
    own = [back_up(cluster, at) for at in (1, 2, 3)]
    clones = a_snapshot(4, own[1].tags)
    assert (is_forked(own), is_forked([own[2], clones])) == (False, True)
    with pytest.raises(Refused, match="several histories"):
        latest(cluster, *own, clones)


def a_rebuilt_cluster(*labels):
    """Deploy a database with a replica for each label, and a service without backups that shares its volume."""
    cluster = ToyCluster(nodes=3)
    target = BackupTarget(name="nas", location="/nas", sealed=b"x", created_at=0)
    cluster.submit(SetBackupTarget(name="nas", target=target, principal=SYSTEM))
    cluster.deploy(("web", a_database(), settings(len(labels), backup=SCHEDULE)), ("import", a_database("v2"), settings()))
    assert pending_reason(cluster, "shop_import")[0] == "schedule.volume_unchecked"
    foreign = foreign_backups(cluster.view, [a_snapshot(1, LOST, label) for label in labels])
    cluster.submit(ReportSurvey(survey=TargetSurvey(target="nas", at=cluster.view.now, foreign=foreign)))
    return cluster


def nodes(cluster):
    cluster.rounds(10)
    return sorted(task.node_id for task in cluster.running())


def test_replicas_wait_until_the_copy_of_each_is_restored():
    cluster, backup = a_rebuilt_cluster(f"{NAME}@a", f"{NAME}@b"), VolumeBackup(target="nas", snapshot="s1")
    for node in ("node3", "node2"):
        assert (nodes(cluster), pending_reason(cluster, "shop_import")[0]) == ([], "schedule.volume_undecided")
        cluster.submit(RecordRestore(name=NAME, node=node, backup=backup, principal=SYSTEM, lineage="theirs"))
    assert nodes(cluster) == ["node2", "node3"]
    assert len({copy.identity.lineage for copy in cluster.view.volumes.values()}) == 2


@pytest.mark.parametrize(("backups", "running"), [(5, ["node2"]), (4, [])])
def test_copy_that_was_left_on_a_disk_is_used_unless_the_backup_is_newer(backups, running):
    cluster = a_rebuilt_cluster(NAME)
    found = FoundCopy(name=NAME, state=DiskState.FILLED, mark=DataIdentity(lineage="theirs", backups=backups))
    cluster.submit(ReportCopies(node_id="node2", found=(found,)))
    assert nodes(cluster) == running


def test_volume_that_was_deleted_in_this_cluster_starts_empty_again():
    cluster = a_rebuilt_cluster(NAME)
    cluster.submit(RecordRestore(name=NAME, node="node2", backup=VolumeBackup(target="nas", snapshot="s1"), principal=SYSTEM))
    cluster.submit(RemoveStack(name="shop", principal=SYSTEM))
    cluster.settle()
    cluster.submit(ReleaseVolume(name=NAME, principal=SYSTEM), RemoveVolume(name=NAME, node="node2", principal=SYSTEM))
    cluster.submit(ReportVolumes(node_id="node2", removed=(NAME,)))
    cluster.run(a_database(), settings(backup=SCHEDULE))
    (survey,) = cluster.view.cluster.data_history.surveys
    cluster.submit(ReportSurvey(survey=replace(survey, at=cluster.now)))
    assert len(nodes(cluster)) == 1


def test_volume_starts_with_a_warning_while_its_target_is_unreachable_and_is_checked_before_its_first_backup():
    async def story(manager, node):
        async def is_backed_up():
            return any(isinstance(one, BackUp) for one in await scheduled_work(manager, node))

        backups = VolumeBackups(lambda: manager.view, manager.writer.execute, manager.key, manager.logs.session)
        surveyor = asyncio.create_task(TargetSurveyor(manager.writer, backups).controller.run())
        node.failure = "no route to host"
        await asyncio.sleep(1)
        service = ServiceSpec(
            name="db", task=a_database("v1", a_volume("blog_data")), settings=ServiceSettings(backup=SCHEDULE)
        )
        await manager.apply(StackSpec(name="blog", services=(service,)))
        await manager.settle()
        assert ["no route to host" in one.message for one in backup_warnings(manager.view, "blog")] == [True]
        assert not await is_backed_up()
        node.failure, node.snapshots = "", (a_snapshot(1, LOST, "blog_data"),)
        assert (await is_backed_up(), paused(manager.view)) == (False, ["blog_data"])
        await manager.calls.call(RESUME_BACKUPS, ResumeBackupsRequest(volume="blog_data"), ANN)
        assert await is_backed_up()
        surveyor.cancel()

    beside(story)
