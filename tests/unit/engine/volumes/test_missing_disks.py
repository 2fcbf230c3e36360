"""An empty directory in place of a host folder's disk is missing data. Harmless changes of the disk are not."""

import pytest
from msgspec.structs import replace

from stackd.base.time import SECOND
from stackd.engine.admit.inputs import ForceUpdate, RemoveVolume, ReportBackup, ReportCopies
from stackd.engine.state.status import VolumeBackup
from stackd.engine.state.values import SYSTEM, StackKeys
from stackd.engine.state.values.data_identity import DiskState, FoundCopy, find_mismatch
from stackd.engine.state.values.filesystems import Filesystem, is_disk_missing
from stackd.engine.state.volumes.backup_pauses import backup_pause
from stackd.engine.state.volumes.copies import expected_copies
from stackd.manager.views.volumes.data_problems import data_problems
from stackd.spec.stack import WhenLost
from stackd.spec.stack.service import BackupSettings, HostFolders
from tests.support.builders.engine import settings
from tests.unit.engine.volumes.task_data_support import COMPOSE, FOLDER, DataCluster
from tests.unit.engine.volumes.volumes_support import a_database, number_of, pending_reason, running_on

DISK = Filesystem(mount_point="/srv/db", id="a", has_files=True)
EMPTY_DISK = replace(DISK, has_files=False)
BARE = Filesystem(mount_point="/", id="root")
BLANK = replace(EMPTY_DISK, id="b")
SCRATCH = replace(FOLDER, target="/tmp")
ON_ROOT = replace(BARE, has_files=True)


@pytest.mark.parametrize(
    ("recorded", "found", "is_missing"),
    [
        pytest.param(DISK, BARE, True, id="unmounted"),
        pytest.param(EMPTY_DISK, BARE, True, id="unmounted before its files were seen"),
        pytest.param(DISK, replace(BARE, id="a"), True, id="bind mount is gone"),
        pytest.param(DISK, replace(EMPTY_DISK, id="b"), True, id="blank disk"),
        pytest.param(ON_ROOT, EMPTY_DISK, True, id="blank disk hides the files"),
        pytest.param(DISK, replace(DISK, id="b"), False, id="renumbered or copied"),
        pytest.param(EMPTY_DISK, replace(EMPTY_DISK, id="b"), False, id="renumbered while empty"),
        pytest.param(DISK, ON_ROOT, False, id="copied to the root disk"),
        pytest.param(BARE, EMPTY_DISK, False, id="empty folder gets a disk"),
        pytest.param(DISK, EMPTY_DISK, False, id="emptied"),
        pytest.param(DISK, None, False, id="unreadable"),
        pytest.param(None, BARE, False, id="first report"),
    ],
)
def test_only_an_empty_folder_on_another_filesystem_is_missing(recorded, found, is_missing):
    assert is_disk_missing(recorded, found) is is_missing


class DiskCluster(DataCluster):
    """A database whose folder is the mount point of `DISK`, and has a backup."""

    def __init__(self, wanted=None, mount=FOLDER, **fields):
        super().__init__(2)
        self.start(mount, wanted, **fields)
        self.home = running_on(self)
        self.find(DISK)
        backup = VolumeBackup(target="nas", snapshot="good")
        self.submit(ReportBackup(name="/srv/db", node=self.home, backup=backup, principal=SYSTEM))

    def find(self, filesystem, state=DiskState.OPAQUE):
        found = FoundCopy(name="/srv/db", state=state, filesystem=filesystem)
        self.submit(ReportCopies(node_id=self.home, found=(found,)))
        self.rounds(5, SECOND)

    def restart_without_disk(self):
        self.find(BARE)
        self.submit(ForceUpdate(name="shop_web", principal=SYSTEM))
        self.crash(number_of(self.home))
        self.recover(number_of(self.home))
        self.rounds(20, SECOND)

    def accepts(self, filesystem, state=DiskState.OPAQUE):
        """Return True if the folder may be used on this filesystem. The node and the manager must agree."""
        (expected,) = expected_copies(self.view, self.home)
        is_accepted = not find_mismatch(expected, FoundCopy(name="/srv/db", state=state, filesystem=filesystem))
        self.find(filesystem, state)
        assert is_accepted == (not self.hints())
        return is_accepted

    def hints(self):
        return [problem.next for problem in data_problems(self.view, self.view.now) if problem.code == "volume.disputed"]

    def lineage(self):
        return self.view.copies_of("/srv/db")[0].identity.lineage


@pytest.mark.parametrize("dialect", [COMPOSE, {}], ids=["compose", "swarm"])
def test_a_task_waits_until_its_disk_is_back(dialect):
    cluster = DiskCluster(**dialect)
    lineage = cluster.lineage()
    cluster.find(None)
    cluster.restart_without_disk()
    assert "is empty, because no disk is mounted at /srv/db" in pending_reason(cluster)[1]
    (problem,) = data_problems(cluster.view, cluster.view.now)
    assert problem.next.startswith("check that its disk is mounted at /srv/db")

    cluster.find(replace(DISK, id="renumbered"))
    cluster.settle()
    assert running_on(cluster) == cluster.home
    assert cluster.lineage() == lineage


def test_a_user_may_start_without_the_disk_and_keeps_the_snapshots():
    cluster = DiskCluster(**COMPOSE)
    lineage = cluster.lineage()
    cluster.restart_without_disk()
    cluster.submit(RemoveVolume(name="/srv/db", node=cluster.home, principal=SYSTEM))
    cluster.settle()
    assert cluster.lineage() != lineage
    assert backup_pause(cluster.view, "/srv/db")


def test_data_that_may_be_lost_starts_empty_with_its_backups_paused():
    cluster = DiskCluster(settings(when_lost=WhenLost.EMPTY), **COMPOSE)
    cluster.restart_without_disk()
    assert running_on(cluster)
    assert backup_pause(cluster.view, "/srv/db")


def test_files_in_the_bare_mount_point_begin_a_new_history():
    cluster = DiskCluster(**COMPOSE)
    lineage = cluster.lineage()
    cluster.find(ON_ROOT)
    assert not list(data_problems(cluster.view, cluster.view.now))
    assert cluster.lineage() != lineage


@pytest.mark.parametrize("state", [DiskState.OPAQUE, DiskState.ABSENT], ids=["empty", "absent"])
@pytest.mark.parametrize("dialect", [COMPOSE, {}], ids=["compose", "swarm"])
@pytest.mark.parametrize("target", ["/tmp", "/var/tmp"])
def test_a_scratch_folder_needs_its_disk_but_not_its_content(target, dialect, state):
    cluster = DiskCluster(mount=replace(FOLDER, target=target), **dialect)
    assert cluster.accepts(BLANK, state)
    cluster.submit(ForceUpdate(name="shop_web", principal=SYSTEM))
    cluster.settle()
    assert running_on(cluster) == cluster.home
    cluster.find(BLANK)
    assert not cluster.accepts(BARE)


@pytest.mark.parametrize("target", ["/data", "/tmp/uploads", "/app/tmp"])
def test_another_blank_disk_waits_for_the_switch_that_the_hint_names(target):
    mount = replace(FOLDER, target=target)
    cluster = DiskCluster(mount=mount)
    assert not cluster.accepts(BLANK)
    assert "when_lost: empty" in cluster.hints()[0]
    cluster.start(mount, settings(when_lost=WhenLost.EMPTY))
    assert cluster.accepts(BLANK)


def test_a_scratch_folder_is_pinned_by_the_file_but_not_by_the_line():
    pinned = settings(host_folders=HostFolders.LOCAL)
    cluster = DiskCluster(pinned, SCRATCH)
    assert not cluster.accepts(BLANK)
    keys = StackKeys(stack="shop", loose_pins=(("shop_web", "host_folders"),))
    cluster.run(a_database("v1", SCRATCH), pinned, ignored_keys=(keys,))
    assert cluster.accepts(BLANK)


def test_a_scratch_folder_that_the_file_backs_up_is_protected():
    cluster = DiskCluster(mount=SCRATCH)
    cluster.start(SCRATCH, settings(backup=BackupSettings(schedule="0 3 * * *", folders=("/tmp",))))
    assert not cluster.accepts(BLANK)
