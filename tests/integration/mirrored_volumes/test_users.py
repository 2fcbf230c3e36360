"""The users of a mirror are found and killed, also while its filesystem is frozen."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import subprocess
from pathlib import Path

import pytest

from stackd.agent.executor.exec import ExecCommand
from stackd.base.errors import TaskFault
from stackd.engine.state.task_state import TaskState
from tests.integration.mirrored_volumes.node_support import ALONE, DEPOSED, FROZEN, MARK, MIRROR, reaches, waits_for
from tests.support.builders.docker import IMAGE
from tests.support.hosts.process_host import until

pytestmark = pytest.mark.needs("root", "loop")

on_docker = pytest.mark.parametrize("node", [pytest.param("docker", marks=pytest.mark.needs("docker"))], indirect=True)
without_docker = pytest.mark.parametrize("node", ["process"], indirect=True)

WRITER = "sleep 100000 & while true; do echo row >> /data/orders; sleep 0.05; done"


@contextlib.contextmanager
def running(*command, **options):
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def state_of(pid):
    return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0]


def test_deposed_primary_kills_all_users_while_they_hang(node):
    async def story():
        await node.create_mirrored()
        writer = await node.start(WRITER)
        paused = await node.start()
        other = await node.start(volume=f"{node.volume}_plain")
        session = await paused.controller.run(ExecCommand(argv=("sleep", "100000")))
        await paused.controller.pause()
        with running("sleep", "100000", cwd=node.inside) as shell:
            with node.disk.frozen():
                await until(lambda: state_of(writer.status.pid) == "D", "the writer hangs")
                node.order(DEPOSED, FROZEN, volumes=(node.volume,))
                assert await node.files.has_users(node.disk.path)

                await node.files.kill_users(MIRROR, node.disk.path)

                assert not await node.files.has_users(node.disk.path)
                assert "still uses its files" in await node.files.release(MIRROR, node.disk.path)
            assert shell.wait(10) == -signal.SIGKILL
        await node.unmount()
        await session.close()
        for task in (writer, paused):
            await reaches(task, TaskState.FAILED)
            assert task.status.error == "killed because this node no longer serves the mirror of its volumes"
            assert task.status.is_interrupted
        assert other.status.state is TaskState.RUNNING

    node.run(story)


@on_docker
def test_users_are_killed_while_docker_hangs_and_a_monitoring_container_is_spared(node, dockerd):
    async def story():
        await node.create_mirrored()
        task = await node.start()
        watching = ("-v", f"{node.disk.path.parent}:/mirror:ro", "-v", f"{node.place.parent}:/docker:ro")
        monitor = (await asyncio.to_thread(dockerd.docker, "run", "-d", *watching, IMAGE, "sleep", "100000")).strip()
        await asyncio.to_thread(dockerd.docker, "exec", monitor, "test", "-d", f"/docker/{node.volume}/_data")
        pid = task.status.pid
        dockerd.signal(signal.SIGSTOP)
        try:
            await node.files.kill_users(MIRROR, node.disk.path)
            await node.unmount()
            await until(lambda: not Path(f"/proc/{pid}").exists(), "the task is gone")
        finally:
            dockerd.signal(signal.SIGCONT)
        assert dockerd.inspect(monitor)["State"]["Running"]

    node.run(story)


@without_docker
def test_namespace_that_has_inherited_the_mounts_is_spared_and_holds_nothing(node):
    async def story():
        await node.create_mirrored()
        with running("unshare", "--mount", "--propagation", "private", "sleep", "100000") as service:
            await until(lambda: Path(f"/proc/{service.pid}/comm").read_text() == "sleep\n", "it has its namespace")
            assert not await node.files.has_users(node.disk.path)
            await node.unmount()
            assert service.poll() is None

    node.run(story)


@without_docker
def test_task_needs_its_lease_only_while_its_writes_are_frozen(node):
    async def story():
        await node.create_mirrored()
        task = await node.start()
        node.order(ALONE, FROZEN, volumes=(node.volume,))
        await node.complete("true", volume=f"{node.volume}_plain")
        await node.serve()
        node.tasks.fence()
        await node.complete("true")
        assert task.status.state is TaskState.RUNNING

        node.order(ALONE, FROZEN, volumes=(node.volume,))

        await reaches(task, TaskState.FAILED)
        assert task.status.error == "killed because its mirror took no writes, and this node was cut off from the cluster"

        node.tasks.unfence()
        await node.serve()
        task = await node.start()
        node.order(ALONE, FROZEN, volumes=(node.volume,))
        node.tasks.fence()
        await reaches(task, TaskState.FAILED)

    node.run(story)


def test_freeze_that_the_node_has_not_noticed_blocks_only_the_starts_on_that_mirror(node):
    async def story():
        await node.create_mirrored()
        await node.tasks.volumes.mark_volume(node.volume, MARK)
        task = node.assign("echo stale", desired=TaskState.READY)
        await reaches(task, TaskState.READY)
        with node.disk.frozen():
            node.desire(task, TaskState.RUNNING)
            node.expect(MARK, MARK)
            marking = asyncio.ensure_future(node.tasks.volumes.mark_volume(node.volume, MARK))
            assert await node.inventory() == {}
            await node.complete("true", volume=f"{node.volume}_plain")
            assert task.status.state is TaskState.READY
            assert not marking.done()
            assert "D" not in [state_of(thread.name) for thread in Path("/proc/self/task").iterdir()]

            node.order(ALONE, FROZEN, volumes=(node.volume,))

            with pytest.raises(TaskFault, match="stopped serving"):
                await marking
            await waits_for(task, "to take writes again")
        await node.serve()
        await reaches(task, TaskState.COMPLETE)

    node.run(story)


@without_docker
def test_task_starts_on_a_full_mirror(node):
    async def story():
        await node.create_mirrored()
        with contextlib.suppress(OSError), (node.inside / "ballast").open("wb", buffering=0) as file:
            while file.write(bytes(4096)):
                pass
        await node.unmount()
        node.disk.mount()
        await node.serve()
        await node.complete("rm /data/ballast")

    node.run(story)
