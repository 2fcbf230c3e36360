"""A task waits for a disk or share that its node has seen under one of its host paths."""

from __future__ import annotations

import asyncio
import time

import pytest
from msgspec.structs import replace

from stackd.agent.tasks.late_storage import KnownMounts
from stackd.base.errors import Retry, TaskFault
from stackd.spec.stack import ContainerSpec, Mount, MountType, TaskSpec
from tests.support.builders.agent import an_assignment


class Host:
    """A host on which `storage` is a mount point. Each start of a task follows a reboot."""

    def __init__(self, root):
        self.root = root
        self.storage = root / "storage"
        self.folder = self.storage / "app"
        self.folder.mkdir(parents=True)

    def starts(self, mounted, *, read_only=False, slot=1, path=None):
        filesystems = {"/": "ext4"} | ({str(self.storage): mounted} if mounted else {})
        mount = Mount(type=MountType.BIND, source=str(path or self.folder), target="/data", read_only=read_only)
        spec = TaskSpec(container=ContainerSpec(image="x", mounts=(mount,)))
        try:
            asyncio.run(KnownMounts(self.root / "mounts", lambda: filesystems).check(replace(an_assignment(), slot=slot), spec))
        except TaskFault as fault:
            self.fault = fault
            return False
        return True


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path.resolve())


@pytest.mark.parametrize(
    ("kind", "task"), [("nfs4", {}), ("cifs", {"read_only": True}), ("ext4", {"read_only": True}), ("xfs", {"slot": 0})]
)
def test_task_waits_until_its_storage_is_back(host, kind, task):
    assert [host.starts(mounted, **task) for mounted in (kind, None, None, kind)] == [True, False, False, True]
    assert host.fault.retry is Retry.LATER
    assert host.fault.message == f"{host.storage}, which had {host.folder}, is not mounted"


@pytest.mark.parametrize(("kind", "task"), [(None, {}), ("tmpfs", {"read_only": True}), ("ext4", {})])
def test_task_does_not_wait_for_what_was_no_storage_or_is_the_clusters_to_decide(host, kind, task):
    assert host.starts(kind, **task)
    assert host.starts(None, **task)


def test_automount_that_has_failed_is_missing(host):
    assert [host.starts(mounted) for mounted in ("nfs", "autofs", "nfs")] == [True, False, True]


def test_only_new_files_take_the_place_of_storage(host):
    (host.folder / "hidden").write_text("")
    assert host.starts("nfs")
    assert not host.starts(None)
    time.sleep(0.02)  # file times are coarser than the clock
    (host.folder / "copied").write_text("")
    assert host.starts(None)
    for file in host.folder.iterdir():
        file.unlink()
    assert host.starts(None)


def test_link_waits_for_its_target_until_it_leads_elsewhere(host):
    link = host.root / "link"
    link.symlink_to(host.folder)
    assert [host.starts(mounted, path=link) for mounted in ("nfs", None)] == [True, False]
    link.unlink()
    link.symlink_to(host.root)
    assert host.starts(None, path=link)
