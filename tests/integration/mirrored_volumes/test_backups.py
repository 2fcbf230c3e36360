"""Backups and restores of a mirrored volume, with restic."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from stackd.agent.tasks.state_store import FileTaskStateStore
from stackd.agent.volumes.backups import VolumeBackupRunner
from stackd.agent.volumes.paused_tasks import PausedTasks
from stackd.api.agent.volumes import BackUp, Restore
from stackd.backup.repository import Repository
from stackd.backup.restic import Restic
from stackd.base.errors import StackdError
from stackd.engine.state.task_state import TaskState
from tests.integration.mirrored_volumes.node_support import MARK, MIRROR, reaches
from tests.support.hosts.process_host import until

pytestmark = pytest.mark.needs("root", "loop", "restic")

without_docker = pytest.mark.parametrize("node", ["process"], indirect=True)


class Backups:
    def __init__(self, node, restic):
        paused = PausedTasks(FileTaskStateStore(node.directory / "agent"), node.tasks.runner)
        self.runner = VolumeBackupRunner(node.tasks.volumes, node.tasks, paused, lambda: "east")
        self.steps = []
        self.aside = f"{node.volume}.before-1"
        self._restic = restic
        self._volume = node.volume

    def report(self, step, *, stops=False):
        self.steps.append(step)

    async def back_up(self, **options):
        order = BackUp(volume=self._volume, label="data", **options)
        return (await self.runner.back_up(self._restic, order, self.report)).snapshot

    async def restore(self, snapshot, **options):
        return await self.runner.restore(self._restic, Restore(snapshot=snapshot, into=self.aside, **options), self.report)


@contextlib.asynccontextmanager
async def backups_of(node):
    await node.create_mirrored()
    await node.tasks.volumes.mark_volume(node.volume, MARK)
    node.expect(MARK, MARK)
    (node.inside / "orders").write_text("saved\n")
    with Restic(Repository(location=f"{node.directory}/repository", password="x"), node.directory / "cache") as restic:
        await restic.open()
        yield Backups(node, restic)


@pytest.mark.parametrize(
    ("node", "token"), [("process", "ahead"), pytest.param("docker", "", marks=pytest.mark.needs("docker"))], indirect=["node"]
)
def test_restore_ends_up_in_the_mirror_and_keeps_the_previous_data_outside(node, token):
    async def story():
        async with backups_of(node) as backups:
            task = await node.start()
            snapshot = await backups.back_up()
            (node.inside / "orders").write_text("later\n")
            if token:  # as a rollback with data does, and a drill
                await backups.restore(snapshot, token=token)
            restoring = asyncio.ensure_future(backups.restore(snapshot, over=node.volume, token=token))
            await until(lambda: "waiting for the volume's tasks to stop" in backups.steps or restoring.done(), "it waits")
            successor = node.assign("grep saved /data/orders && touch /data/new")
            assert (node.inside / "orders").read_text() == "later\n"
            await node.stop(task)

            assert (await restoring).kept

            await reaches(successor, TaskState.COMPLETE)
            assert (node.inside / "new").exists()
            aside = await node.tasks.volumes.volume_folder(backups.aside)
            assert (aside / "orders").read_text() == "later\n"
            assert aside.stat().st_dev != node.inside.stat().st_dev
            assert (await node.inventory())[node.volume].mark == MARK
            await until(lambda: not any((node.disk.path / "work").iterdir()), "the previous data has left the mirror")

    node.run(story)


@pytest.mark.long
@without_docker
def test_restore_without_room_beside_the_present_data_changes_nothing(node):
    async def story():
        async with backups_of(node) as backups:
            (node.inside / "large").write_bytes(b"x" * (16 << 20))
            snapshot = await backups.back_up()
            (node.inside / "orders").write_text("later\n")
            task = await node.start()

            with pytest.raises(StackdError, match="beside the present data, needs 16") as refused:
                await backups.restore(snapshot, over=node.volume)

            assert refused.value.code == "agent.mirror.no_room"
            assert (node.inside / "orders").read_text() == "later\n"
            assert task.status.state is TaskState.RUNNING
            assert await node.tasks.volumes.volume_folder(backups.aside) is None

    node.run(story)


@without_docker
def test_backup_and_restore_fail_once_the_mirror_has_left_the_node(node):
    async def story():
        async with backups_of(node) as backups:
            await node.start()
            backup = asyncio.ensure_future(backups.back_up(before="sleep 100000"))
            await until(lambda: backups.steps, "it has begun")

            await node.files.kill_users(MIRROR, node.disk.path)

            with pytest.raises(StackdError, match="has stopped serving on this node"):
                await backup
            await node.unmount()
            with pytest.raises(StackdError, match="waits for this node to serve"):
                await backups.back_up()
            with pytest.raises(StackdError, match="waits for this node to serve"):
                await backups.restore("12345678", over=node.volume)

    node.run(story)
