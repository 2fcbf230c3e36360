"""A node's real tasks and volumes on a loop disk. The test plays the leader, and the loop that runs DRBD."""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
import stat
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from msgspec.structs import replace

from stackd.agent.executor.base import Executor
from stackd.agent.executor.volume_marks import write_mark
from stackd.agent.mirrors.files import MirrorFiles
from stackd.agent.mirrors.table import Contents, MirrorTable
from stackd.agent.tasks.runner import TaskRunner
from stackd.agent.tasks.state_store import FileTaskStateStore
from stackd.agent.tasks.task_set import TaskSet
from stackd.api.agent.messages import Assignment
from stackd.base.ids import NodeId, ServiceId
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.values.data_identity import DataIdentity, ExpectedCopy, FoundCopy
from stackd.engine.state.values.mirrors import CopyState, Disk, IncomingVolume, MirrorAssignment, MirrorOrder, MirrorPhase
from stackd.spec.stack import ContainerSpec, Mount, MountType, TaskSpec
from tests.support.builders.agent import NODE, an_assignment, assignments
from tests.support.hosts.loop_disk import LoopDisk
from tests.support.hosts.process_host import until

MIRROR = "m1"
OTHER = NodeId("n2")
MARK = DataIdentity(lineage="orders")
ALONE = MirrorOrder(epoch=2, phase=MirrorPhase.ALONE, primary=NODE, secondary=OTHER, size_bytes=32 << 20)
DEPOSED = replace(ALONE, epoch=3, primary=OTHER, secondary=NODE)
SERVING = CopyState(disk=Disk.UP_TO_DATE, is_attached=True, is_primary=True, is_mounted=True)
FROZEN = replace(SERVING, is_frozen=True)
UNMOUNTED = CopyState(disk=Disk.UP_TO_DATE, is_attached=True)

IDLE = "trap 'exit 0' TERM; sleep 100000 & wait"


def an_assignment_of_mirror(order: MirrorOrder | None = ALONE, **lists: Any) -> MirrorAssignment:
    return MirrorAssignment(mirror=MIRROR, number=1, order=order, **lists)


class Node:
    """One node with the volume `volume`. `daemon` runs its agent's parts."""

    tasks: TaskSet
    files: MirrorFiles

    def __init__(self, directory: Path, disk: LoopDisk, new_executor: Callable[[], Executor], image: str) -> None:
        self.directory = directory
        self.disk = disk
        self.volume = f"shop_{secrets.token_hex(3)}"
        self._new_executor = new_executor
        self._image = image
        self._assigned: dict[str, tuple[Assignment, TaskSpec]] = {}
        self._expected: tuple[ExpectedCopy, ...] = ()

    @property
    def place(self) -> Path:
        return self.tasks.volumes.place_of(self.volume)

    @property
    def inside(self) -> Path:
        return self.disk.path / "volumes" / self.volume / "_data"

    @property
    def contents(self) -> Contents:
        return self.files.contents(MIRROR)

    @contextlib.asynccontextmanager
    async def daemon(self) -> AsyncIterator[None]:
        """Run a daemon inside the block. Its tasks outlive it."""
        executor = self._new_executor()
        await executor.start()
        before = asyncio.all_tasks()
        try:
            async with asyncio.TaskGroup() as group:
                store = FileTaskStateStore(self.directory / "agent")
                table = MirrorTable(NODE, self.directory / "agent/mirrored-volumes")
                clock: Any = SimpleNamespace(now=time.time_ns)
                self.tasks = TaskSet(NODE, executor, store, lambda _: None, clock, group, mirrors=table)
                self.files = MirrorFiles(self.tasks.volumes, self.tasks, group)
                await self.tasks.restore()
                yield
                for task in asyncio.all_tasks() - before:
                    task.cancel()
        finally:
            await executor.close()

    def run(self, story: Callable[[], Awaitable[None]]) -> None:
        async def main() -> None:
            async with asyncio.timeout(120), self.daemon():
                await story()

        asyncio.run(main())

    def clear(self) -> None:
        async def remove_tasks() -> None:
            self._assigned.clear()
            self._apply()
            await self.tasks.wait_idle()

        self.run(remove_tasks)

    def order(self, order: MirrorOrder | None = ALONE, copy: CopyState = SERVING, **lists: Any) -> None:
        self.files.assign([an_assignment_of_mirror(order, **lists)])
        self.files.follow(MIRROR, order, copy, self.disk.path)

    async def serve(self) -> None:
        self.order(volumes=(self.volume,))
        await until(lambda: not self.tasks.volumes.table.obstacle([self.volume], ()), "the volume is bound")

    async def move_in(self, source: NodeId = NODE) -> None:
        self.order(incoming=(IncomingVolume(name=self.volume, source=source),))
        await until(lambda: self.contents.volumes or self.contents.error, "the volume has arrived")
        assert self.contents == Contents(volumes=(self.volume,))

    async def create_mirrored(self) -> None:
        await self.move_in(NodeId(""))
        await self.serve()

    async def create_plain(self) -> Path:
        folder = await self.tasks.volumes.volume_folder(self.volume, make=True)
        assert folder is not None
        fill(folder)
        write_mark(folder, MARK)
        return folder

    async def unmount(self, order: MirrorOrder = DEPOSED) -> None:
        """Give up the filesystem as the loop does, and check that nothing holds it."""
        async with asyncio.timeout(30):
            while await self.files.release(MIRROR, self.disk.path):
                await asyncio.sleep(0.05)
        self.disk.unmount()
        self.order(order, UNMOUNTED, volumes=(self.volume,))
        await until(lambda: not self.disk.is_busy, "the device is free", 10)

    def expect(self, mark: DataIdentity, confirmed: DataIdentity | None) -> None:
        self._expected = (ExpectedCopy(name=self.volume, mark=mark, confirmed=confirmed),)
        self._apply()

    async def inventory(self) -> dict[str, FoundCopy]:
        """Return this test's volumes in the report with which a session would begin."""
        report = await self.tasks.inventory.first_report(can_inspect=True)
        assert report is not None
        return {copy.name: copy for copy in report if copy.name.startswith(self.volume)}

    def assign(self, script: str, *, volume: str | None = None, **fields: Any) -> TaskRunner:
        """Assign a task that runs a script, with the volume at /data."""
        mounts = (Mount(type=MountType.VOLUME, source=volume or self.volume, target="/data"),)
        spec = TaskSpec(container=ContainerSpec(image=self._image, command=("/bin/sh", "-c", script), mounts=mounts))
        task_id = secrets.token_hex(13)[:25]
        assignment = replace(an_assignment(task_id, spec=spec), service_id=ServiceId(task_id), service=f"shop_{task_id}")
        self._assigned[task_id] = replace(assignment, **fields), spec
        self._apply()
        runner = self.tasks.runner(assignment.id)
        assert runner is not None
        return runner

    async def start(self, script: str = IDLE, **fields: Any) -> TaskRunner:
        runner = self.assign(script, **fields)
        await reaches(runner, TaskState.RUNNING)
        return runner

    async def complete(self, script: str, **fields: Any) -> None:
        await reaches(self.assign(script, **fields), TaskState.COMPLETE)

    def desire(self, runner: TaskRunner, desired: TaskState) -> None:
        self._assigned[runner.assignment.id] = replace(runner.assignment, desired=desired), runner.spec
        self._apply()

    async def stop(self, runner: TaskRunner) -> None:
        self.desire(runner, TaskState.SHUTDOWN)
        await reaches(runner, TaskState.SHUTDOWN)

    def _apply(self) -> None:
        tasks = self._assigned.values()
        message = assignments(1, *(assignment for assignment, _ in tasks), specs=[spec for _, spec in tasks])
        self.tasks.apply(replace(message, volumes=self._expected))


async def reaches(runner: TaskRunner, state: TaskState) -> None:
    with contextlib.suppress(AssertionError):
        await until(lambda: runner.status.state is state or is_terminal(runner.status.state), state.word)
    assert runner.status.state is state, runner.status


async def waits_for(runner: TaskRunner, text: str) -> None:
    with contextlib.suppress(AssertionError):
        await until(lambda: text in runner.status.message, text)
    assert text in runner.status.message, runner.status
    assert runner.status.state < TaskState.STARTING


def fill(folder: Path) -> None:
    """Give a directory one of everything that a copy could lose."""
    (folder / "base").mkdir()
    table = folder / "base/table"
    table.write_bytes(b"orders" * 50_000)
    os.link(table, folder / "hard link")
    (folder / "link").symlink_to("/etc/passwd")
    os.mkfifo(folder / "pipe")
    (folder / "postmaster.pid").write_text("1\n")
    (folder / os.fsdecode(b"caf\xe9")).touch()
    with (folder / "sparse").open("wb") as file:
        file.seek(200 << 20)  # larger than the mirror
        file.write(b"end")
    os.setxattr(table, "user.checksum", b"1234")
    for number, path in enumerate([*folder.rglob("*"), folder]):
        os.chown(path, 999, 990 + number, follow_symlinks=False)
        os.utime(path, ns=(10**18, 10**18 + number), follow_symlinks=False)
    table.chmod(0o4750)
    folder.chmod(0o750)


def describe_tree(folder: Path) -> dict[str, object]:
    found: dict[str, object] = {}
    for path in (folder, *folder.rglob("*")):
        info = path.lstat()
        content: object = None
        if stat.S_ISLNK(info.st_mode):
            content = os.readlink(path)
        elif stat.S_ISREG(info.st_mode):
            with path.open("rb") as file:
                file.seek(max(0, info.st_size - (1 << 20)))
                content = hash(file.read()), info.st_size, info.st_nlink, info.st_blocks * 512 < info.st_size
        attributes = {name: os.getxattr(path, name) for name in os.listxattr(path, follow_symlinks=False)}
        found[str(path.relative_to(folder))] = info.st_mode, info.st_uid, info.st_gid, info.st_mtime_ns, attributes, content
    return found
