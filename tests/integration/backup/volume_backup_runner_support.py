"""Helpers that `test_volume_backup_runner.py` shares with other tests."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from stackd.agent.executor.host_folders import find_folder
from stackd.agent.mirrors.table import MirrorTable
from stackd.agent.mirrors.volumes import NodeVolumes
from stackd.agent.tasks.volume_inventory import VolumeInventory
from stackd.agent.volumes.backups import VolumeBackupRunner
from stackd.agent.volumes.paused_tasks import PausedTasks
from stackd.backup.repository import Repository
from stackd.backup.restic import Restic
from stackd.base.ids import NodeId, TaskId
from stackd.engine.state.task_state import TaskState
from tests.support.simulator.host import MemoryTaskStates


class FakeNode:
    """Fake node with volumes on disk and one task. Counts how often the task is paused and stopped."""

    def __init__(self, place: Path) -> None:
        self.place = place
        self.paused = self.stopped = 0
        self.is_paused = False
        self.exit_code = 0
        worker: Any = SimpleNamespace(
            controller=self,
            spec=SimpleNamespace(container=SimpleNamespace(env=())),
            secret_values=list,
            status=SimpleNamespace(state=TaskState.RUNNING),
            assignment=SimpleNamespace(desired=TaskState.RUNNING, id=TaskId("t1")),
        )
        self._workers = [worker]
        self.volume_locks = self
        volumes = NodeVolumes(self, MirrorTable(NodeId("east")))  # type: ignore[arg-type]
        self.inventory = VolumeInventory(volumes, MemoryTaskStates(), bool)
        self.keeper = VolumeBackupRunner(
            volumes, self, PausedTasks(MemoryTaskStates(), lambda _: worker), lambda: "east", place / "own"
        )  # type: ignore[arg-type]

    # Executor interface.

    async def volume_folder(self, name: str, *, make: bool = False) -> Path | None:
        folder = self.place / "volumes" / name / "_data"
        if make:
            folder.mkdir(parents=True, exist_ok=True)
        return folder if folder.exists() else None

    async def remove_volume(self, name: str) -> None:
        shutil.rmtree(self.place / "volumes" / name)

    async def find_volumes(self, names: object, *, with_marked: bool = False, without: object = ()) -> list[Any]:
        return []

    find_folder = staticmethod(find_folder)

    # Volume lock interface.

    def users_of(self, volume: str, stacks: object = None) -> list[Any]:
        return self._workers

    @asynccontextmanager
    async def lock_volume(self, volume: str, stacks: object = None) -> AsyncGenerator[None]:
        yield

    async def wait_unused(self, volume: str, stacks: object = None) -> None:
        self.stopped += 1
        self._workers = []

    # Task controller interface.

    async def pause(self) -> None:
        self.paused, self.is_paused = self.paused + 1, True

    async def resume(self) -> None:
        self.is_paused = False

    async def run(self, command: object) -> Any:
        async def output() -> AsyncGenerator[tuple[str, bytes]]:
            yield "stderr", b"no such database"

        async def over() -> int:
            return self.exit_code

        return SimpleNamespace(output=output, ended=over, close=over)

    def names(self) -> list[str]:
        return sorted(path.name for path in (self.place / "volumes").iterdir())


def run_scenario(place: Path, scenario: Callable[[FakeNode, Restic, Path], Awaitable[None]]) -> None:
    async def main() -> None:
        node = FakeNode(place)
        folder = await node.volume_folder("data", make=True)
        assert folder is not None
        (folder / "table").write_text("one")
        with Restic(Repository(location=f"{place}/repository", password="x"), place / "cache") as restic:
            await scenario(node, restic, folder)
        assert not node.is_paused

    asyncio.run(main())


def ignore_progress(step: str, *, stops: bool = False) -> None:
    pass
