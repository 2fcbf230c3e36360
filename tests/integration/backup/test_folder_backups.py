"""A node's own checks when it backs up and restores a host folder. Uses real restic and fake tasks."""

import asyncio
import subprocess

import pytest

from stackd.agent.executor.host_folders import find_folder
from stackd.api.agent.volumes import BackUp, FolderAccess, Restore
from stackd.base.errors import StackdError
from stackd.engine.state.values.data_identity import ExpectedCopy
from stackd.spec.stack import Mount, MountType
from tests.integration.backup.volume_backup_runner_support import ignore_progress, run_scenario

pytestmark = pytest.mark.needs("restic")


def access_to(path, allowed="host", read_only=False):
    mount = Mount(type=MountType.BIND, source=str(path), target="/data", read_only=read_only)
    return FolderAccess(service="db", mounts=(mount,), allowed=(allowed,))


@pytest.fixture(params=["directory", pytest.param("mount point", marks=pytest.mark.needs("root"))])
def folder(request, tmp_path):
    (path := tmp_path / "db").mkdir()
    if request.param == "mount point":
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", path], check=True)
    yield path
    if request.param == "mount point":
        subprocess.run(["umount", path], check=True)


def test_restore_goes_to_the_requested_folder_keeps_its_content_and_follows_no_link(tmp_path, folder):
    async def scenario(node, restic, outside):
        await restic.open()
        (original := tmp_path / "original").mkdir(mode=0o750)
        (original / "rows").write_text("saved")
        (original / "out").symlink_to(outside)
        order = BackUp(volume=str(original), label=str(folder), access=access_to(original))
        made = await node.keeper.back_up(restic, order, ignore_progress)
        assert (made.size_bytes, node.paused) == (len("saved"), 1)

        (original / "rows").write_text("later")
        (folder / "rows").symlink_to(outside / "table")
        fields = {"snapshot": made.snapshot, "into": f"{folder}.before", "over": str(folder), "access": access_to(folder)}
        with pytest.raises(StackdError, match="already has files"):
            await node.keeper.restore(restic, Restore(**fields, only_if_empty=True), ignore_progress)
        for _ in range(2):
            assert (await node.keeper.restore(restic, Restore(**fields, token="once"), ignore_progress)).kept
        assert [path.read_text() for path in (folder / "rows", original / "rows", outside / "table")] == [
            "saved",
            "later",
            "one",
        ]
        assert ((folder / "out").readlink(), (tmp_path / "db.before/rows").readlink()) == (outside, outside / "table")
        assert (folder.stat().st_mode & 0o777, node.stopped) == (0o750, 1)

    run_scenario(tmp_path, scenario)


@pytest.mark.parametrize(
    ("name", "options", "why"),
    [
        ("link", {}, "is a link"),
        ("link/data", {}, "is a link"),
        ("volumes", {"read_only": True}, "not a writable bind mount"),
        ("volumes/../volumes", {}, "not a writable bind mount"),
        ("volumes", {"allowed": "/srv"}, "not allowed this path"),
        ("own/raft", {}, "stackd's data directory"),
    ],
)
def test_node_refuses_a_folder_before_it_holds_any_task(tmp_path, name, options, why):
    async def scenario(node, restic, _):
        (tmp_path / "link").symlink_to(tmp_path / "volumes")
        access = access_to(path := f"{tmp_path}/{name}", **options)
        with pytest.raises(StackdError, match=why):
            await node.keeper.back_up(restic, BackUp(volume=path, label=path, access=access), ignore_progress)
        with pytest.raises(StackdError, match=why):
            await node.keeper.restore(
                restic, Restore(snapshot="a", into=f"{path}.b", over=path, access=access), ignore_progress
            )
        assert (node.paused, node.stopped) == (0, 0)

    run_scenario(tmp_path, scenario)


@pytest.mark.needs("root")
def test_a_mount_point_is_backed_up_without_its_previous_content_and_never_without_its_disk(tmp_path):
    disk = tmp_path / "d[b] *,$x"
    disk.mkdir()
    order = BackUp(volume=str(disk), label="disk", access=access_to(disk))

    async def scenario(node, restic, _):
        await restic.open()
        (disk / "rows").write_text("saved")
        made = await node.keeper.back_up(restic, order, ignore_progress)
        restore = Restore(snapshot=made.snapshot, into=f"{disk}.before-{made.snapshot}", over=str(disk), access=order.access)
        assert (await node.keeper.restore(restic, restore, ignore_progress)).kept
        assert (await node.keeper.back_up(restic, order, ignore_progress)).size_bytes == len("saved")

        found = await find_folder(str(disk))
        node.inventory.expect((ExpectedCopy(name=str(disk), filesystem=found.filesystem),))
        await asyncio.to_thread(subprocess.run, ["umount", disk], check=True)
        with pytest.raises(StackdError, match="is missing from the disk"):
            await node.keeper.back_up(restic, order, ignore_progress)

    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", disk], check=True)
    try:
        run_scenario(tmp_path, scenario)
    finally:
        if disk.is_mount():
            subprocess.run(["umount", disk], check=True)
