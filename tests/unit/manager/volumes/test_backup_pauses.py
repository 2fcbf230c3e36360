"""Tests that a restore or release pauses scheduled backups, and that restored and manual snapshots are kept."""

from __future__ import annotations

import pytest

from stackd.api.agent.volumes import BackUp, ExpireSnapshots
from stackd.api.control.backups import (
    ADD_BACKUP_TARGET,
    BACK_UP_VOLUME,
    RESTORE_VOLUME,
    RESUME_BACKUPS,
    AddTargetRequest,
    BackupRequest,
    RestoreRequest,
    ResumeBackupsRequest,
)
from stackd.backup.snapshots import CONSISTENT_TAG, MANUAL_TAG, Snapshot, select_expired_snapshots
from stackd.base.errors import StackdError
from stackd.base.time import HOUR
from stackd.engine.admit.inputs import MoveVolumes, RecordRestore, ReleaseVolume, RemoveVolume
from stackd.engine.state.status import VolumeBackup
from stackd.engine.state.values import SYSTEM
from stackd.spec.stack import Keep, WhenLost
from tests.support.builders.engine import ToyCluster, settings
from tests.support.builders.live_manager import ANN
from tests.unit.engine.volumes.backup_records_support import a_database
from tests.unit.manager.volumes.backup_handlers_support import NAS, beside
from tests.unit.manager.volumes.backup_pauses_support import SCHEDULE, paused, schedule, scheduled_work


async def restore(manager, **fields):
    updates = [one async for one in manager.calls.stream(RESTORE_VOLUME, RestoreRequest(volume="shop_data", **fields), ANN)]
    return updates[-1].restored


def test_restore_shows_the_path_of_the_database_dump_and_pauses_scheduled_backups_until_they_are_resumed():
    async def story(manager, node):
        await schedule(manager)
        restored = await restore(manager)
        assert (restored.dump, restored.backups_paused) == ("/data/app.dump", True)
        assert (await scheduled_work(manager, node), paused(manager.view)) == ([], ["shop_data"])

        await manager.calls.call(ADD_BACKUP_TARGET, AddTargetRequest(name="nas", repository=NAS), ANN)
        await manager.calls.call(RESUME_BACKUPS, ResumeBackupsRequest(volume="shop_data"), ANN)
        work = await scheduled_work(manager, node)
        assert {one.tags[:1] for one in work if isinstance(one, BackUp)} == {("dump:/data/app.dump",)}
        assert {one.exempt for one in work if isinstance(one, ExpireSnapshots) and not one.prune} == {("bbbb",)}
        assert paused(manager.view) == []

    beside(story)


def test_failed_restore_and_restore_into_another_volume_do_not_pause_scheduled_backups():
    async def story(manager, node):
        await schedule(manager)
        await restore(manager, name="look")
        node.restore_errors.append("backup.repository.failed")
        with pytest.raises(StackdError):
            await restore(manager)
        assert (paused(manager.view), manager.view.cluster.backup_targets[0].restored) == ([], ("bbbb",))

    beside(story)


@pytest.mark.parametrize(("options", "before"), [({}, SCHEDULE.before), ({"before": "sync"}, "sync"), ({"stops": True}, "")])
def test_manual_backup_uses_the_services_pre_backup_command_unless_it_is_overridden(options, before):
    async def story(manager, node):
        node.snapshots = ()
        await schedule(manager)
        async for _ in manager.calls.stream(BACK_UP_VOLUME, BackupRequest(volume="shop_data", **options), ANN):
            pass
        assert (node.asked[-1].before, MANUAL_TAG in node.asked[-1].tags) == (before, True)

    beside(story)


def test_manual_and_restored_snapshots_are_kept_and_do_not_count_against_the_retention_policy():
    def snapshot(hour, *tags):
        return Snapshot(id=f"s{hour}", at=hour * HOUR, tree=str(hour), tags=(CONSISTENT_TAG, *tags))

    found = [snapshot(1), snapshot(2), snapshot(3), snapshot(4, MANUAL_TAG)]
    assert select_expired_snapshots(found, Keep(daily=7), 5 * HOUR, exempt=("s1",)) == ["s2"]


def a_cluster(**fields):
    cluster = ToyCluster(nodes=1)
    cluster.run(a_database(), settings(backup=SCHEDULE, **fields))
    cluster.settle()
    cluster.join(2)
    return cluster


def test_backups_stay_paused_after_a_released_volume_is_deleted():
    cluster = a_cluster()
    cluster.remove_node(1)
    cluster.submit(ReleaseVolume(name="shop_data", principal=SYSTEM))
    cluster.submit(RemoveVolume(name="shop_data", node="node1", principal=SYSTEM))
    cluster.settle()
    assert paused(cluster.view) == ["shop_data"]


def test_paused_backups_are_reported_as_a_problem_even_while_the_service_is_scaled_to_zero():
    cluster = a_cluster()
    cluster.run(a_database(), settings(0, backup=SCHEDULE))
    cluster.settle()
    cluster.submit(ReleaseVolume(name="shop_data", principal=SYSTEM))
    assert paused(cluster.view) == ["shop_data"]


def test_backups_are_paused_when_a_service_automatically_restarts_with_an_empty_volume():
    cluster = a_cluster(when_lost=WhenLost.EMPTY)
    cluster.crash(1)
    cluster.settle()
    assert paused(cluster.view) == ["shop_data"]


def test_moving_a_volume_does_not_pause_its_backups():
    cluster = a_cluster()
    backup = VolumeBackup(target="nas", snapshot="aaaa")
    cluster.submit(RecordRestore(name="shop_data", node="node2", backup=backup, principal=SYSTEM, is_move=True))
    cluster.submit(MoveVolumes(names=("shop_data",), node="node1", to="node2", principal=SYSTEM))
    assert paused(cluster.view) == []
