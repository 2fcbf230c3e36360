"""Volumes move into a mirror and out of it with all of their data."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from stackd.agent.mirrors.table import Contents
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.mirrors import IncomingVolume
from tests.integration.mirrored_volumes.node_support import MARK, MIRROR, describe_tree, reaches, waits_for
from tests.support.builders.agent import NODE
from tests.support.builders.docker import IMAGE
from tests.support.hosts.process_host import until
from tests.support.hosts.small_disks import full_disk, small_disk

pytestmark = pytest.mark.needs("root", "loop")

on_docker = pytest.mark.parametrize("node", [pytest.param("docker", marks=pytest.mark.needs("docker"))], indirect=True)
without_docker = pytest.mark.parametrize("node", ["process"], indirect=True)


def joining(node):
    return (IncomingVolume(name=node.volume, source=NODE),)


def test_volume_moves_in_after_its_task_has_stopped_and_out_again(node):
    async def story():
        folder = await node.create_plain()
        node.expect(MARK, MARK)
        old = await node.start("trap 'echo last > /data/words; exit 0' TERM; touch /data/words; sleep 100000 & wait")
        await until((folder / "words").exists, "it handles the signal")
        node.order(incoming=joining(node))
        new = node.assign("grep last /data/words")
        await waits_for(new, "to be copied into its mirror")
        await until(lambda: node.contents == Contents(), "it has measured")

        await node.stop(old)
        original = describe_tree(folder)
        await node.move_in()
        assert new.status.state < TaskState.PREPARING
        await node.serve()

        await reaches(new, TaskState.COMPLETE)
        assert describe_tree(node.inside) == original
        current, stale = (await node.inventory()).values()
        assert (current.mark, stale.mark) == (MARK, replace(MARK, is_retired=True))
        assert describe_tree(await node.tasks.volumes.volume_folder(stale.name)) == original

        await node.complete("echo mirrored > /data/words")
        latest = describe_tree(node.inside)
        node.order(volumes=(node.volume,), outgoing=(node.volume,))
        plain = node.assign("grep mirrored /data/words")
        await until(lambda: node.contents.moved_out == (node.volume,), "it has moved out")
        await waits_for(plain, "to be copied out of its mirror")
        node.order(volumes=())

        await reaches(plain, TaskState.COMPLETE)
        assert await node.files.release(MIRROR, node.disk.path) == ""
        node.disk.unmount()
        await node.files.forget(MIRROR)
        assert describe_tree(folder) == latest
        assert (await node.inventory())[node.volume].mark == MARK

    node.run(story)


@without_docker
def test_volume_that_does_not_fit_stays_in_use_where_it_is(node):
    async def story():
        folder = await node.create_plain()
        (folder / "large").write_bytes(b"x" * (40 << 20))
        task = await node.start()
        node.order(incoming=joining(node))
        await until(lambda: not node.contents.is_measuring, "it has measured")

        assert node.contents.error.startswith(f"the data of {node.volume} needs 40.")
        assert node.contents.error.endswith("MiB free; raise `x-stackd.volumes.mirror`")
        assert node.contents.volumes == ()
        assert task.status.state is TaskState.RUNNING
        await node.stop(task)
        await node.complete("test -f /data/large")

    node.run(story)


@without_docker
def test_volume_stays_mirrored_if_the_nodes_disk_has_no_room_for_it(node):
    async def story():
        await node.create_mirrored()
        await node.complete("echo paid > /data/orders")
        with full_disk(volumes):
            node.order(volumes=(node.volume,), outgoing=(node.volume,))
            await until(lambda: node.contents.error, "it has failed")
            assert "free some space" in node.contents.error
            assert node.contents.moved_out == ()
            await node.complete("grep paid /data/orders")

    with small_disk(node.directory / "process/volumes", "1m") as volumes:
        node.run(story)


@without_docker
def test_move_in_that_is_called_off_is_made_anew_the_next_time(node):
    async def story():
        await node.create_plain()
        await node.move_in()
        node.order()
        await node.complete("echo later > /data/orders")

        await node.move_in()
        await node.serve()

        assert (node.inside / "orders").read_text() == "later\n"

    node.run(story)


@without_docker
def test_move_out_that_is_called_off_is_made_anew_the_next_time(node):
    async def move_out():
        node.order(volumes=(node.volume,), outgoing=(node.volume,))
        await until(lambda: node.contents.moved_out, "it has moved out")

    async def story():
        await node.create_mirrored()
        await node.complete("echo first > /data/orders")
        await move_out()
        await node.serve()
        await node.complete("echo later > /data/orders")

        await move_out()

        assert (node.place / "_data/orders").read_text() == "later\n"

    node.run(story)


@without_docker
def test_data_that_the_mirror_has_kept_under_the_name_never_passes_for_an_incoming_volume(node):
    async def story():
        await node.create_mirrored()
        await node.complete("echo outdated > /data/orders")
        node.order()
        await until(lambda: not node.tasks.volumes.is_mirrored(node.volume), "it is unbound")
        assert node.contents.volumes == ()
        current = describe_tree(await node.create_plain())

        await node.move_in()
        await node.serve()

        assert describe_tree(node.inside) == current
        kept = [await node.tasks.volumes.volume_folder(name) for name in await node.inventory()]
        assert [(folder / "orders").exists() for folder in kept] == [True, False]

    node.run(story)


@without_docker
def test_missing_source_is_not_replaced_by_an_empty_volume(node):
    async def story():
        node.order(incoming=joining(node))
        await until(lambda: node.contents.error, "it has failed")
        assert node.contents == Contents(
            error=f"cannot copy volume {node.volume} into its mirror: it is missing from this node's disk"
        )

    node.run(story)


@on_docker
def test_volume_does_not_move_under_a_container_that_was_started_by_hand(node, dockerd):
    async def story():
        await node.create_plain()
        await asyncio.to_thread(dockerd.docker, "run", "-d", "-v", f"{node.volume}:/data", IMAGE, "sleep", "100000")
        node.order(incoming=joining(node))
        await until(lambda: node.contents.error, "it has failed")
        assert "while sleep (PID" in node.contents.error
        await node.complete("test -f /data/base/table")

    node.run(story)
