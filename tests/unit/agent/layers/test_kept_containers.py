"""The times at which a node looks at layers and releases them: a real task set in virtual time, with directories as layers."""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import AsyncIterator
from concurrent.futures import Future
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from stackd.agent import disk_keeper
from stackd.agent.executor.process.storage import ProcessStorage
from stackd.agent.executor.storage import Layer, Overlay
from stackd.agent.layers import looks, watcher
from stackd.agent.layers.keeper import LayerKeeper
from stackd.agent.layers.records import LayerRecords
from stackd.agent.layers.retention import MAX_PER_SERVICE
from stackd.agent.tasks.task_set import TaskSet
from stackd.api.agent.messages import Assignments, SpecContent
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.disks import DiskUsage
from tests.support.builders.agent import NODE, a_host, a_spec, an_assignment, until
from tests.support.simulator.executor import FakeExecutor
from tests.support.simulator.loop import VirtualClock, run

DAY_SECONDS = 86_400


class Storage:
    """A disk of 100 kB with one directory for each layer."""

    disks = ()

    def __init__(self, path: Path) -> None:
        self.path = path
        self.other_kilobytes = 0

    async def find_layer(self, spec, status):
        (self.path / status.id).mkdir(parents=True)
        return self._layer(status.id)

    async def set_aside(self, layer, name):
        Path(layer.place).rename(self.path / name)
        return self._layer(name)

    def _layer(self, name):
        return Layer(place=str(self.path / name), overlays=(Overlay(target="/", upper=str(self.path / name), lowers=()),))

    def restore_kept(self, layers):
        pass

    async def finish_removals(self, tasks):
        pass

    async def remove_kept(self, layer):
        shutil.rmtree(layer.place)

    async def remove_layer(self, task_id, keep_log):
        shutil.rmtree(self.path / task_id, ignore_errors=True)

    def files(self):
        return {file.name for file in self.path.glob("*/*")}

    def disk_percent(self):
        return self.other_kilobytes + sum(file.stat().st_size for file in self.path.glob("*/*")) // 1000

    def measure(self, directories):
        return (DiskUsage(path="/", used_bytes=self.disk_percent(), free_bytes=100 - self.disk_percent()),)


class Node:
    def __init__(self, path: Path, group: asyncio.TaskGroup) -> None:
        clock = VirtualClock()
        host = a_host()
        self.storage = Storage(path / "disk")
        self.reports = []
        self._assigned = {}
        keeper = LayerKeeper(self.storage, LayerRecords(path / "records"), clock, self.reports.append)
        layers = watcher.LayerWatcher(self.storage, keeper, clock, group)
        self.tasks = TaskSet(NODE, FakeExecutor(host, clock), host.states, lambda _: None, clock, group, layers=layers)
        self.disk_keeper = disk_keeper.DiskKeeper(self.storage, self.tasks, self.storage, clock, {})
        group.create_task(keeper.run())

    async def assign(self, task: str, desired: TaskState = TaskState.RUNNING) -> None:
        assignment = self._assigned[task] = replace(an_assignment(task, desired=desired), layer_owner=1, predecessor="")
        spec = SpecContent(digest=assignment.spec_digest, spec=a_spec())
        self.tasks.apply(Assignments(sequence=1, complete=True, tasks=tuple(self._assigned.values()), specs=(spec,)))
        await until(lambda: self.tasks.runner(task).status.state is min(desired, TaskState.SHUTDOWN), seconds=30)
        await asyncio.sleep(1)

    def write(self, task: str, name: str, kilobytes: int = 1) -> None:
        (self.storage.path / task / name).write_bytes(b"SQLite format 3\0".ljust(1000 * kilobytes))


class Done(Exception):
    pass


@asynccontextmanager
async def a_node(path: Path) -> AsyncIterator[Node]:
    try:
        async with asyncio.TaskGroup() as group:
            yield Node(path, group)
            raise Done
    except* Done:
        pass


@pytest.fixture(autouse=True)
def calls(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Make and list the blocking calls without threads, for which virtual time wouldn't wait."""
    made = []

    def run_now(call, name):
        made.append(name)
        future = Future()
        future.set_result(call())
        return future

    monkeypatch.setattr(looks, "run_detached", run_now)
    monkeypatch.setattr(disk_keeper, "run_detached", run_now)
    return made


def test_running_task_is_looked_at_each_minute_and_reported_once(tmp_path: Path, calls: list[str]) -> None:
    async def scenario() -> None:
        async with a_node(tmp_path) as node:
            await node.assign("t1")
            await asyncio.sleep(3600)
            calls.clear()
            await asyncio.sleep(3600)
            assert (len(calls), len(node.reports)) == (60, 0)
            node.write("t1", "shop.db")
            await asyncio.sleep(3 * DAY_SECONDS)
            assert len(node.reports) == 1

    run(scenario())


def test_task_is_looked_at_when_its_successor_arrives(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with a_node(tmp_path) as node:
            await node.assign("t1")
            node.write("t1", "shop.db")
            await node.assign("t2", TaskState.READY)
            assert [layer.ended_at for layer in node.reports[-1]] == [0]

    run(scenario())


def test_hanging_look_holds_a_stop_only_briefly(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(looks, "run_detached", lambda call, name: Future())

    async def scenario() -> None:
        async with a_node(tmp_path) as node:
            await node.assign("t1")
            async with asyncio.timeout(4 * looks.TIMEOUT_SECONDS):
                await node.assign("t1", TaskState.REMOVE)
                await node.assign("t2")
            await until(lambda: node.tasks.runner("t1").is_removed)

    run(scenario())


def test_down_removes_a_held_container_whose_last_look_is_still_to_come(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with a_node(tmp_path) as node:
            await node.assign("t1")
            node.write("t1", "shop.db")
            node.tasks.apply(Assignments(sequence=2, complete=True, held_containers=("t1",)))
            await node.tasks.wait_idle()
            assert node.storage.files() == {"shop.db"}
            await node.tasks.layers.keeper.release_all()
            assert node.storage.files() == set()
            await asyncio.sleep(watcher.RESTART_SECONDS + 1)
            assert node.tasks.layers.keeper.records.all() == []

    run(scenario())


def test_container_outlasts_a_crash_loop_but_not_a_week(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with a_node(tmp_path) as node:
            for number, seconds in enumerate([3600, *[1] * (MAX_PER_SERVICE + 2)]):
                await node.assign(f"t{number}")
                node.write(f"t{number}", f"{number}.db")
                await asyncio.sleep(seconds)
                await node.assign(f"t{number}", TaskState.REMOVE)
            await asyncio.sleep(6.9 * DAY_SECONDS)
            assert len(node.reports[-1]) == MAX_PER_SERVICE
            assert "0.db" in node.storage.files()
            await asyncio.sleep(0.2 * DAY_SECONDS)
            assert not node.reports[-1]
            assert "0.db" not in node.storage.files()
            assert not list(tmp_path.glob("records/*"))

    run(scenario())


@pytest.mark.parametrize("end", [TaskState.SHUTDOWN, TaskState.REMOVE])
def test_containers_with_data_go_last_on_a_short_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, end: TaskState) -> None:
    async def scenario() -> None:
        async with a_node(tmp_path) as node:
            monkeypatch.setattr(disk_keeper, "measure_disks", node.storage.measure)
            for name, kilobytes in (("small.db", 1), ("large.db", 20), ("app.log", 5)):
                await node.assign(name)
                node.write(name, name, kilobytes)
                await node.assign(name, end if name.endswith(".db") else TaskState.SHUTDOWN)
            for other, left in ((70, {"small.db", "large.db"}), (75, {"small.db"}), (99, set())):
                node.storage.other_kilobytes = other
                with suppress(TimeoutError):
                    await asyncio.wait_for(node.disk_keeper.run(), 300)
                assert node.storage.files() == left

    run(scenario())


def test_process_layer_whose_record_was_lost_expires_too(tmp_path: Path) -> None:
    kept = tmp_path / "kept"
    for name in ("known", "old", "young"):
        (kept / name).mkdir(parents=True)
    for name in ("known", "old"):
        os.utime(kept / name, (0, 0))
    ProcessStorage(SimpleNamespace(kept=kept, task_ids=tuple)).restore_kept([Layer(place=str(kept / "known"), overlays=())])
    assert {path.name for path in kept.iterdir()} == {"known", "young"}
