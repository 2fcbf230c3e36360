"""Which host folders are backed up, who may restore them, and which tasks must hold still."""

import pytest
from msgspec.structs import replace

from stackd.api.control.backups import RESTORE_VOLUME, RestoreRequest
from stackd.base.errors import Refused
from stackd.engine.admit.inputs import RemoveStack, ReportBackup, ReportCopies
from stackd.engine.state.status import VolumeBackup
from stackd.engine.state.values import SYSTEM, UserRole
from stackd.engine.state.values.data_identity import DiskState, FoundCopy
from stackd.engine.state.volumes.backup_folders import backup_folders, reaches_folder
from stackd.gitops.reader import StackReader
from stackd.manager.views.volumes.backups import backup_problems
from stackd.manager.volumes.views import volume_view
from stackd.spec.stack import BackupSettings, ContainerSpec, Mount, MountType, TaskSpec
from tests.support.builders.live_manager import ANN
from tests.support.builders.planned_source import text_tree
from tests.unit.engine.volumes.task_data_support import FOLDER, DataCluster
from tests.unit.manager.volumes.backup_handlers_support import beside
from tests.unit.manager.volumes.held_stacks_support import BACKED_UP


def problems_of(text):
    tree = text_tree({"shop.yaml": text, ".stackd.yaml": "on_error: stop"})
    return StackReader({}).read(tree, "ops").snapshot("one").problems


def mounting(source, read_only=False):
    mount = Mount(type=MountType.BIND, source=source, target="/data", read_only=read_only)
    return TaskSpec(container=ContainerSpec(image="a:1", mounts=(mount,)))


@pytest.mark.parametrize(("entry", "paths"), [("/data", ("/srv/db",)), ("/srv/db", ("/srv/db",)), ("/srv", ()), ("/etc", ())])
def test_only_a_writable_mount_of_the_service_is_backed_up(entry, paths):
    settings = BackupSettings(schedule="@daily", folders=(entry,))
    assert (backup_folders(mounting("/srv/db/"), settings), backup_folders(mounting("/srv/db", True), settings)) == (paths, ())


@pytest.mark.parametrize(
    ("mount", "entry", "why"),
    [
        ("/srv/db:/data", "/etc", "not a writable bind mount"),
        ("/srv/db:/data:ro", "/data", "not a writable bind mount"),
        ("./db:/data", "./db", "relative path"),
        ("/srv/a@b:/data", "/data", "template or @"),
    ],
)
def test_a_file_that_names_another_folder_is_refused(mount, entry, why):
    backup = f"backup: {{schedule: '@daily', folders: [{entry}]}}"
    text = f"services: {{db: {{image: a, volumes: ['{mount}'], x-stackd: {{{backup}}}}}}}"
    problems = problems_of(text)
    assert [why in one.message for one in problems if one.code == "spec.backup.folder"] == [True]


def test_tasks_that_mount_a_part_of_a_folder_or_write_around_it_are_held():
    mounts = [("/srv/db/logs", True), ("/srv", False), ("/srv", True), ("/srv/db2", False)]
    assert [reaches_folder(mounting(*one), "/srv/db") for one in mounts] == [True, True, False, False]


@pytest.mark.parametrize(("role", "why"), [(UserRole.DEPLOYER, "only admins"), (UserRole.ADMIN, "no backup settings name it")])
def test_a_restore_needs_an_admin_and_a_service_that_names_the_folder(role, why):
    async def story(manager, node):
        with pytest.raises(Refused, match=why):
            await anext(manager.calls.stream(RESTORE_VOLUME, RestoreRequest(volume="/srv/db"), replace(ANN, role=role)))

    beside(story)


@pytest.mark.parametrize("wanted", [BACKED_UP, None])
def test_only_a_folder_that_backup_settings_name_is_offered_for_backups(wanted):
    view = DataCluster(1).start(FOLDER, wanted).view
    (copy,) = view.volumes.values()
    assert volume_view(view, copy).can_back_up is (wanted is BACKED_UP)


def test_a_link_is_a_problem_before_the_first_backup_and_not_after_its_stack():
    cluster = DataCluster(1).start(FOLDER, BACKED_UP)

    def hints():
        return [problem.next for problem in backup_problems(cluster.view, cluster.view.now)]

    found = FoundCopy(name="/srv/db", state=DiskState.OPAQUE, real_path="/mnt/db")
    cluster.submit(ReportCopies(node_id="node1", found=(found,)))
    assert hints() == ["use its real path in shop_web: /mnt/db"]
    failed = VolumeBackup(target="nas", error="is a link")
    cluster.submit(ReportBackup(name="/srv/db", node="node1", backup=failed, principal=SYSTEM))
    assert len(hints()) == 1
    cluster.submit(RemoveStack(name="shop", principal=SYSTEM))
    cluster.settle()
    assert not hints()


@pytest.mark.parametrize(
    ("keys", "is_refused"), [("hold: stop, before: sync", True), ("hold: stop", False), ("before: sync", False)]
)
def test_a_backup_cannot_both_stop_a_task_and_run_a_command_in_it(keys, is_refused):
    backup = f"backup: {{schedule: '@daily', folders: [/data], {keys}}}"
    text = f"services: {{db: {{image: a, volumes: ['/srv/db:/data'], x-stackd: {{{backup}}}}}}}"
    problems = problems_of(text)
    assert any(problem.code == "spec.backup.hold" for problem in problems) == is_refused
