"""A mirrored volume is bound for its tasks, and passes for no other volume while it isn't."""

from __future__ import annotations

import asyncio
import subprocess

import pytest
from msgspec.structs import replace

from stackd.agent.executor.docker.subpaths import bind_subpath
from stackd.agent.offline.restarts import OfflineRestarts
from stackd.base.errors import TaskFault
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.data_identity import DiskState
from stackd.engine.state.values.mirrors import MirrorPhase
from tests.integration.mirrored_volumes.node_support import (
    ALONE,
    DEPOSED,
    MARK,
    MIRROR,
    SERVING,
    UNMOUNTED,
    describe_tree,
    reaches,
    waits_for,
)
from tests.support.builders.docker import IMAGE
from tests.support.hosts.process_host import until
from tests.support.hosts.small_disks import small_disk

pytestmark = pytest.mark.needs("root", "loop")

on_docker = pytest.mark.parametrize("node", [pytest.param("docker", marks=pytest.mark.needs("docker"))], indirect=True)
without_docker = pytest.mark.parametrize("node", ["process"], indirect=True)


def test_task_waits_until_its_volume_is_bound_and_then_writes_into_the_mirror(node):
    async def story():
        task = node.assign("echo paid > /data/orders", mirrored_volumes=(node.volume,))
        await waits_for(task, f"waiting for a manager's order about the mirror of volume {node.volume}")
        assert not node.place.exists()
        await node.move_in("")
        node.order(replace(ALONE, phase=MirrorPhase.CHOOSING), volumes=(node.volume,))
        await waits_for(task, "waiting for this node to serve the mirror")
        await node.serve()
        await reaches(task, TaskState.COMPLETE)
        assert (node.inside / "orders").read_text() == "paid\n"

        await node.unmount()  # although the ended task's container still exists

    node.run(story)


def test_marks_travel_in_the_mirror_and_an_unbound_volume_is_never_reported(node):
    async def story():
        await node.create_mirrored()
        await node.tasks.volumes.mark_volume(node.volume, MARK)
        assert await node.inventory() == {}, "the cluster doesn't expect it on this node"
        node.expect(MARK, MARK)
        found = (await node.inventory())[node.volume]
        assert (found.state, found.mark) == (DiskState.EMPTY, MARK)
        assert (node.place / "stackd-identity").read_bytes() == node.inside.with_name("stackd-identity").read_bytes()

        await node.unmount()

        assert await node.inventory() == {}
        assert node.volume not in await node.tasks.volumes.list_volumes()
        with pytest.raises(TaskFault, match="waits for this node to serve"):
            await node.tasks.volumes.volume_folder(node.volume, make=True)

    node.run(story)


def test_restarted_daemon_keeps_the_binds_and_the_running_task(node):
    async def first():
        await node.create_mirrored()
        await node.start()

    async def second():
        table = subprocess.check_output(["findmnt", "--noheadings", "-o", "ID,TARGET", node.disk.device])  # noqa: ASYNC221
        (running,) = node.tasks.runners()
        node.files.follow(MIRROR, None, SERVING, node.disk.path)
        await until(lambda: node.contents.volumes == (node.volume,), "it has looked")
        await waits_for(node.assign("true"), "a manager's order")
        await node.serve()
        assert running.status.state is TaskState.RUNNING
        assert subprocess.check_output(["findmnt", "--noheadings", "-o", "ID,TARGET", node.disk.device]) == table  # noqa: ASYNC221

    node.run(first)
    node.run(second)


def test_nothing_starts_after_a_reboot_until_a_leader_has_spoken(node):
    async def before():
        await node.create_mirrored()
        node.expect(MARK, None)
        await node.start("sleep 100000", has_movable_data=False)
        await node.files.kill_users(MIRROR, node.disk.path)

    async def after():
        (ended,) = node.tasks.runners()
        await reaches(ended, TaskState.FAILED)
        assert "a manager's order about the mirror" in OfflineRestarts(node.tasks, None).obstacle(ended)
        await waits_for(node.assign("true"), "a manager's order")
        assert await node.inventory() == {}
        assert not (node.place / "_data").exists()

    node.run(before)
    node.disk.cut_power(keeps_journal=True)
    node.run(after)


def test_prepared_task_lets_go_of_the_mirror_for_a_switch(node):
    async def story():
        await node.create_mirrored()
        task = node.assign("echo late > /data/orders", desired=TaskState.READY)
        await reaches(task, TaskState.READY)
        async with asyncio.timeout(30):
            while not await node.files.has_users(node.disk.path):  # Docker starts its container in advance
                await asyncio.sleep(0.05)

        await node.unmount()

        node.disk.mount()
        node.desire(task, TaskState.RUNNING)
        await node.serve()
        await reaches(task, TaskState.COMPLETE)
        assert (node.inside / "orders").read_text() == "late\n"

    node.run(story)


@without_docker
@pytest.mark.parametrize("order", [ALONE, DEPOSED], ids=["primary", "secondary"])
def test_plain_volume_under_the_bind_becomes_a_stale_copy(node, order):
    async def story():
        await node.create_mirrored()
        await node.unmount()
        await node.files.forget(MIRROR)
        stray = describe_tree(await node.create_plain())

        if order is ALONE:
            node.disk.mount()
        node.order(order, SERVING if order is ALONE else UNMOUNTED, volumes=(node.volume,))
        await until(lambda: not (node.place / "_data/base").exists(), "it is moved")

        ((name, found),) = (await node.inventory()).items()
        assert name.startswith(f"{node.volume}.before-mirror-")
        assert found.mark == replace(MARK, is_retired=True)
        assert describe_tree(await node.tasks.volumes.volume_folder(name)) == stray
        await node.tasks.volumes.remove_volume(name)
        assert await node.inventory() == {}

    node.run(story)


@without_docker
def test_listed_volume_that_the_filesystem_lacks_is_not_created(node):
    async def story():
        node.order(volumes=(node.volume,))
        await waits_for(node.assign("true"), f"volume {node.volume} is missing from the mirror's filesystem")
        assert node.contents.volumes == ()
        assert "is missing" in node.contents.error

    node.run(story)


@without_docker
def test_volume_is_deleted_from_the_mirror_only_once_it_is_unlisted(node):
    async def story():
        await node.create_mirrored()
        await node.complete("echo paid > /data/orders")
        with pytest.raises(TaskFault, match="is still in its mirror"):
            await node.tasks.volumes.remove_volume(node.volume)
        node.order(volumes=())
        await until(lambda: not node.tasks.volumes.is_mirrored(node.volume), "it is unbound")
        assert (node.inside / "orders").exists()

        await node.tasks.volumes.remove_volume(node.volume)

        assert not node.inside.parent.exists()
        assert not node.place.exists()

    node.run(story)


@without_docker
def test_mounted_subpath_of_a_directory_from_git_does_not_keep_the_mirror_busy(node):
    async def story():
        await node.create_mirrored()
        (node.inside / "uploads").mkdir()
        assert bind_subpath(node.place / "_data", "uploads", subpaths).is_mount()
        await node.unmount()

    with small_disk(node.directory / "subpaths", "1m") as subpaths:
        node.run(story)


@on_docker
def test_data_survives_dockers_prune_and_restart_on_either_node(node, dockerd):
    def prune():
        is_new = int(dockerd.docker("version", "--format", "{{.Server.Version}}").partition(".")[0]) >= 23
        dockerd.docker("volume", "prune", "--force", *(["--all"] if is_new else []))

    def restart():
        dockerd.stop()
        dockerd.start()

    async def story():
        await node.create_mirrored()
        (node.inside / "orders").write_text("paid\n")
        node.inside.chmod(0o700)
        await asyncio.to_thread(prune)
        assert (node.inside / "orders").exists()
        await asyncio.to_thread(restart)
        await node.complete("grep paid /data/orders && touch /data/more")

        await node.unmount()
        with pytest.raises(RuntimeError):
            await asyncio.to_thread(dockerd.docker, "run", "--rm", "-v", f"{node.volume}:/data", IMAGE, "true")
        await asyncio.to_thread(dockerd.remove_containers)
        await asyncio.to_thread(prune)
        assert not node.place.exists()
        task = node.assign("grep paid /data/orders")
        await waits_for(task, "this node to serve")

        node.disk.mount()
        await node.serve()
        await reaches(task, TaskState.COMPLETE)
        assert node.inside.stat().st_mode & 0o777 == 0o700

    node.run(story)
