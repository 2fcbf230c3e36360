"""A task takes over its predecessor's container: a real task set in virtual time, with directories as layers."""

from __future__ import annotations

import asyncio
import functools
import os
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from stackd.agent import disk_keeper
from stackd.agent.executor.storage import Overlay
from stackd.agent.layers import looks
from stackd.agent.layers.keeper import LayerKeeper
from stackd.agent.layers.records import LayerRecords
from stackd.agent.layers.retention import MAX_PER_SERVICE
from stackd.agent.layers.watcher import LayerWatcher
from stackd.agent.tasks import succession
from stackd.agent.tasks.task_set import TaskSet
from stackd.api.agent.messages import Assignments, SpecContent
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.values.disks import DiskUsage
from stackd.spec.stack import Port, TaskSpec
from tests.support.builders.agent import NODE, a_host, a_spec, an_assignment, until
from tests.support.simulator.executor import FakeExecutor
from tests.support.simulator.loop import VirtualClock, run
from tests.support.simulator.storage import FakeStorage

DAY_SECONDS = 86_400
DATABASE = b"SQLite format 3\0"
FULL_DISK = (DiskUsage(path="/", used_bytes=96, free_bytes=4),)


class ReadableStorage(FakeStorage):
    """Gives each container a directory as its layer."""

    disks = ()

    def __init__(self, host, path: Path) -> None:
        super().__init__(host)
        self._path = path

    def directory(self, task: str) -> Path:
        files = self._host.containers[task].files
        if "directory" not in files:
            files["directory"] = str(self._path / f"container-{len(list(self._path.glob('container-*')))}")
            os.mkdir(files["directory"])
        return Path(files["directory"])

    async def find_layer(self, spec, status):
        layer = await super().find_layer(spec, status)
        return layer and replace(layer, overlays=(Overlay(target="/", upper=str(self.directory(status.id)), lowers=()),))

    async def set_aside(self, layer, name):
        await asyncio.sleep(0.05)
        kept = await super().set_aside(layer, name)
        await asyncio.sleep(0.05)
        return replace(kept, overlays=layer.overlays)

    def disk_percent(self) -> int:
        return 96


class Node:
    """A node's agent, and what its leader has assigned to it."""

    def __init__(self, path: Path) -> None:
        self.host = a_host()
        self.storage = ReadableStorage(self.host, path)
        self.held: tuple[str, ...] = ()
        self._path = path
        self._assigned = {}
        self._specs = {}
        self._daemon: asyncio.Task[None] | None = None

    async def start(self) -> None:
        started = asyncio.Event()
        self._daemon = asyncio.create_task(self._run(started))
        await started.wait()

    async def _run(self, started: asyncio.Event) -> None:
        clock = VirtualClock()
        async with asyncio.TaskGroup() as group:
            self.keeper = LayerKeeper(self.storage, LayerRecords(self._path / "records"), clock, lambda _: None)
            layers = LayerWatcher(self.storage, self.keeper, clock, group)
            executor = FakeExecutor(self.host, clock)
            self.tasks = TaskSet(NODE, executor, self.host.states, lambda _: None, clock, group, lambda _: True, layers=layers)
            group.create_task(self.keeper.run())
            await self.tasks.restore()
            started.set()

    async def kill(self) -> None:
        self._daemon.cancel()
        with suppress(asyncio.CancelledError):
            await self._daemon

    def send(self) -> None:
        specs = tuple(SpecContent(digest=digest, spec=spec) for digest, spec in self._specs.items())
        tasks = tuple(self._assigned.values())
        self.tasks.apply(Assignments(sequence=1, complete=True, tasks=tasks, specs=specs, held_containers=self.held))

    def assign(self, task: str, spec: TaskSpec | None = None, **fields: Any) -> None:
        if task not in self._assigned:
            self._assigned[task] = replace(an_assignment(task, spec=spec), layer_owner=1, predecessor="")
            self._specs[self._assigned[task].spec_digest] = spec or a_spec()
        self._assigned[task] = replace(self._assigned[task], **fields)
        self.send()

    async def run(self, task: str, spec: TaskSpec | None = None, **fields: Any) -> None:
        self.assign(task, spec, **fields)
        await self.reached(task, TaskState.RUNNING)
        await asyncio.sleep(0.5)

    async def reached(self, task: str, state: TaskState) -> None:
        await until(lambda: self.status(task).state is state)

    async def crash(self, task: str, code: int = 137) -> None:
        self.host.end(self.host.containers[task], code)
        await self.reached(task, TaskState.FAILED)

    async def delete(self, task: str) -> None:
        del self._assigned[task]
        self.send()
        await until(lambda: self.tasks.runner(task) is None)

    async def restart_alone(self, task: str) -> None:
        await self.crash(task)
        self.tasks.restart(self.tasks.runner(task))
        await self.reached(task, TaskState.RUNNING)
        await asyncio.sleep(0.5)

    def status(self, task: str):
        return self.tasks.runner(task).status

    def write(self, task: str, name: str, content: bytes = b"1") -> None:
        path = self.storage.directory(task) / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)

    async def write_database(self, task: str) -> None:
        self.write(task, "app/shop.db", DATABASE)
        await until(lambda: self.status(task).outside_data)

    def files(self, task: str) -> set[str]:
        directory = self.storage.directory(task)
        return {str(path.relative_to(directory)) for path in directory.rglob("*") if path.is_file()}


def on_a_node(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    @functools.wraps(test)
    def running(node: Node, **arguments: Any) -> None:
        async def scenario() -> None:
            await node.start()
            try:
                await test(node, **arguments)
            finally:
                await node.kill()

        run(scenario())

    return running


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Node:
    """Return a node that makes its blocking calls without threads, for which virtual time wouldn't wait."""

    def run_now(call, name):
        future = Future()
        future.set_result(call())
        return future

    async def call_now(call):
        return call()

    monkeypatch.setattr(looks, "run_detached", run_now)
    monkeypatch.setattr(disk_keeper, "run_detached", run_now)
    monkeypatch.setattr(succession, "in_thread", call_now)
    monkeypatch.setattr(succession, "measure_disks", lambda directories: ())
    return Node(tmp_path)


@on_a_node
async def test_successor_has_the_files_and_the_finding_but_no_pid_file(node: Node) -> None:
    await node.run("t1")
    await node.write_database("t1")
    node.write("t1", "app/server.pid")
    node.write("t1", "tmp/session")
    await node.crash("t1")
    node.assign("t2", predecessor="t1", desired=TaskState.READY)
    await node.reached("t2", TaskState.READY)
    assert node.status("t2").container_from == "t1"
    assert node.status("t2").outside_data == node.status("t1").outside_data
    await node.run("t2", desired=TaskState.RUNNING)
    assert node.files("t2") == {"app/shop.db", "tmp/session"}
    assert node.status("t2").message == "started"


@on_a_node
async def test_successor_gets_no_container_while_its_predecessor_runs(node: Node) -> None:
    await node.run("t1", keeps_container=True)
    node.write("t1", "tmp/session")
    node.assign("t2", predecessor="t1")
    await asyncio.sleep(60)
    assert node.status("t2").state is TaskState.READY
    assert list(node.host.containers) == ["t1"]
    node.assign("t1", desired=TaskState.SHUTDOWN)
    await node.reached("t2", TaskState.RUNNING)
    assert node.files("t2") == {"tmp/session"}


@on_a_node
async def test_task_that_gets_a_predecessor_after_it_was_prepared_takes_its_container(node: Node) -> None:
    await node.run("t1", keeps_container=True)
    node.write("t1", "tmp/session")
    node.assign("t2", desired=TaskState.READY)
    await node.reached("t2", TaskState.READY)
    await node.crash("t1")
    await node.run("t2", predecessor="t1", desired=TaskState.RUNNING)
    assert node.files("t2") == {"tmp/session"}


@on_a_node
async def test_restart_waits_for_no_last_look(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    await node.run("t1", keeps_container=True)
    await node.crash("t1")
    monkeypatch.setattr(looks, "run_detached", lambda call, name: Future())
    async with asyncio.timeout(2):
        await node.run("t2", predecessor="t1")
    assert node.status("t2").container_from == "t1"


@on_a_node
async def test_leader_may_name_a_task_whose_successor_never_started(node: Node) -> None:
    await node.run("t1")
    await node.write_database("t1")
    await node.crash("t1")
    node.assign("t2", predecessor="t1", desired=TaskState.READY)
    await node.reached("t2", TaskState.READY)
    node.assign("t3", predecessor="t1")
    await asyncio.sleep(60)
    assert node.status("t3").state is TaskState.READY
    node.assign("t2", desired=TaskState.SHUTDOWN)
    await node.reached("t3", TaskState.RUNNING)
    assert node.files("t3") == {"app/shop.db"}
    assert node.status("t3").outside_data


@on_a_node
async def test_container_is_found_for_a_copy_under_an_earlier_task(node: Node) -> None:
    await node.run("t1")
    await node.write_database("t1")
    await node.crash("t1")
    node.assign("t2", predecessor="t1", desired=TaskState.READY)
    await node.reached("t2", TaskState.READY)
    node.assign("t2", desired=TaskState.SHUTDOWN)
    await node.reached("t2", TaskState.SHUTDOWN)
    record = await node.tasks.layers.ended_layer("t1")
    assert [folder.path for folder in record.report.folders] == ["/app"]


@on_a_node
async def test_missing_container_is_named_in_the_message(node: Node) -> None:
    await node.run("t1", keeps_container=True)
    await node.crash("t1")
    node.host.remove("t1")
    await node.run("t2", predecessor="t1")
    assert not node.status("t2").container_from
    assert node.status("t2").message == "started in a new container instead of the previous one, because it no longer exists"


@on_a_node
async def test_first_start_that_failed_leaves_nothing_to_miss(node: Node) -> None:
    node.assign("t1", a_spec("img:fails-at-start"), keeps_container=True)
    await node.reached("t1", TaskState.FAILED)
    await node.run("t2", predecessor="t1")
    assert node.status("t2").message == "started"


@pytest.mark.parametrize(
    ("code", "seconds", "other", "left"),
    [
        (1, 0, "", set()),
        (1, 0, "app/shop.db", {"app/shop.db"}),
        (1, 0, "app/data/orders.json", {"app/data/orders.json"}),
        (1, 15, "", {"tmp/.X99-lock"}),
        (137, 0, "", {"tmp/.X99-lock"}),
    ],
    ids=["nothing to lose", "data", "other files", "later crash", "killed"],
)
@on_a_node
async def test_failed_restart_costs_only_temporary_files(
    node: Node, code: int, seconds: int, other: str, left: set[str]
) -> None:
    await node.run("t1", keeps_container=True)
    node.write("t1", "tmp/.X99-lock")
    if other:
        node.write("t1", other, DATABASE if other.endswith(".db") else b"[]")
    await node.crash("t1")
    await node.run("t2", predecessor="t1")
    await asyncio.sleep(seconds)
    await node.crash("t2", code)
    await node.run("t3", predecessor="t2")
    assert node.files("t3") == left
    assert bool(node.status("t3").container_from) == bool(left)


@on_a_node
async def test_container_that_was_not_searched_outlasts_a_failed_restart(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(looks, "run_detached", lambda call, name: Future())
    await node.run("t1", keeps_container=True)
    await node.crash("t1")
    await node.run("t2", predecessor="t1")
    await node.crash("t2", 1)
    await node.run("t3", predecessor="t2")
    assert node.status("t3").container_from == "t2"


@pytest.mark.parametrize("has_data", [False, True])
@on_a_node
async def test_full_disk_costs_only_temporary_files(node: Node, monkeypatch: pytest.MonkeyPatch, has_data: bool) -> None:
    monkeypatch.setattr(succession, "measure_disks", lambda directories: FULL_DISK)
    await node.run("t1", keeps_container=True)
    node.write("t1", "tmp/video")
    if has_data:
        await node.write_database("t1")
    await node.crash("t1")
    await node.run("t2", predecessor="t1")
    assert node.files("t2") == ({"app/shop.db"} if has_data else set())


@pytest.mark.parametrize("has_data", [False, True])
@on_a_node
async def test_container_with_its_task_id_is_kept_only_for_data(node: Node, has_data: bool) -> None:
    spec = replace(a_spec(), container=replace(a_spec().container, env=("WORKER={{.Task.ID}}",)))
    await node.run("t1", spec, keeps_container=True)
    if has_data:
        await node.write_database("t1")
    await node.crash("t1")
    await node.run("t2", spec, predecessor="t1")
    assert bool(node.status("t2").container_from) == has_data


@on_a_node
async def test_successor_gets_the_host_port_that_its_container_has(node: Node) -> None:
    spec = replace(a_spec(), ports=(Port(target=80),))
    await node.run("other", spec, slot=2)
    await node.run("t1", spec, keeps_container=True)
    await node.crash("other")
    await node.crash("t1")
    await node.run("t2", spec, predecessor="t1")
    assert node.status("t2").ports == node.status("t1").ports


@pytest.mark.parametrize("has_data", [False, True])
@on_a_node
async def test_held_container_outlasts_its_task_the_daemon_and_a_week(node: Node, has_data: bool) -> None:
    await node.run("t1")
    node.write("t1", "tmp/session")
    if has_data:
        await node.write_database("t1")
    node.held = ("t1",)
    await node.delete("t1")
    await node.kill()
    await node.start()
    await asyncio.sleep(30 * DAY_SECONDS)
    await node.run("t2", predecessor="t1")
    assert "tmp/session" in node.files("t2")


@pytest.mark.parametrize(("has_data", "days"), [(False, 0), (True, 7)])
@on_a_node
async def test_time_of_a_container_counts_from_the_end_of_its_hold(node: Node, has_data: bool, days: int) -> None:
    await node.run("t1")
    if has_data:
        await node.write_database("t1")
    node.held = ("t1",)
    await node.delete("t1")
    await asyncio.sleep(8 * DAY_SECONDS)
    node.held = ()
    node.send()
    await asyncio.sleep(max(0, days * DAY_SECONDS - 600))
    assert bool(node.host.kept) or not days
    await asyncio.sleep(1200)
    assert not node.host.kept
    assert not node.keeper.records.all()


@on_a_node
async def test_neither_limits_nor_a_full_disk_cost_held_data(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    tasks = [f"t{slot}" for slot in range(MAX_PER_SERVICE + 2)]
    node.held = (*tasks, "empty")
    for slot, task in enumerate(node.held):
        await node.run(task, slot=slot)
        if task in tasks:
            await node.write_database(task)
        await node.delete(task)
    monkeypatch.setattr(disk_keeper, "measure_disks", lambda directories: FULL_DISK)
    with suppress(TimeoutError):
        await asyncio.wait_for(disk_keeper.DiskKeeper(node.storage, node.tasks, node.storage, VirtualClock(), {}).run(), 600)
    assert {record.task for record in node.keeper.records.all()} == set(tasks)
    assert len(node.host.kept) == len(tasks)


@on_a_node
async def test_container_without_a_finding_goes_with_its_last_task(node: Node) -> None:
    await node.run("t1", keeps_container=True)
    await node.crash("t1")
    await node.run("t2", predecessor="t1")
    await node.delete("t1")
    assert node.host.kept
    await node.delete("t2")
    await until(lambda: not node.host.kept and not node.keeper.records.all(), seconds=10)


@pytest.mark.parametrize(("keeps", "has_data"), [(True, False), (False, True), (False, False)])
@on_a_node
async def test_task_without_a_leader_restarts_in_its_own_container(node: Node, keeps: bool, has_data: bool) -> None:
    await node.run("t1", keeps_container=keeps)
    node.write("t1", "tmp/session")
    if has_data:
        await node.write_database("t1")
    await node.restart_alone("t1")
    await node.kill()
    node.host.reboot()
    await node.start()
    await node.reached("t1", TaskState.FAILED)
    node.tasks.restart(node.tasks.runner("t1"))
    await node.reached("t1", TaskState.RUNNING)
    assert ("tmp/session" in node.files("t1")) == (keeps or has_data)
    assert bool(node.status("t1").outside_data) == has_data


@on_a_node
async def test_restarted_daemon_reports_the_finding_at_once(node: Node) -> None:
    await node.run("t1")
    await node.write_database("t1")
    await node.kill()
    await node.start()
    assert node.status("t1").outside_data


@pytest.mark.parametrize(
    ("image", "has_data", "is_kept"), [("img:v1", True, True), ("img:v2", True, False), ("img:v1", False, False)]
)
@on_a_node
async def test_leader_of_the_previous_release_names_no_predecessor(
    node: Node, image: str, has_data: bool, is_kept: bool
) -> None:
    await node.run("t1", predecessor=None)
    if has_data:
        await node.write_database("t1")
    node.assign("t2", a_spec(image), predecessor=None, desired=TaskState.READY)
    await node.reached("t2", TaskState.READY)
    node.assign("t1", desired=TaskState.SHUTDOWN)
    await node.reached("t1", TaskState.SHUTDOWN)
    await node.run("t2", desired=TaskState.RUNNING)
    assert node.files("t2") == ({"app/shop.db"} if is_kept else set())


@on_a_node
async def test_change_that_the_previous_leader_expects_to_be_copied_is_rejected(node: Node) -> None:
    await node.run("t1", predecessor=None)
    await node.write_database("t1")
    spec = a_spec()
    changed = replace(spec, container=replace(spec.container, env=("COLOUR=red",)))
    node.assign("t2", changed, predecessor=None, desired=TaskState.READY)
    await node.reached("t2", TaskState.REJECTED)
    assert node.files("t1") >= {"app/shop.db"}


async def keep_as_the_previous_release(node: Node, task: str) -> None:
    """Leave a task's container with a database, and without its definition."""
    await node.write_database(task)
    await node.delete(task)
    record = node.keeper.records.of_task(task)
    node.keeper.records.put(replace(record, spec=None, outside_data=()))
    await node.kill()
    await node.start()


@on_a_node
async def test_stopped_service_finds_the_container_that_the_previous_release_has_kept(node: Node) -> None:
    await node.run("t1")
    await keep_as_the_previous_release(node, "t1")
    await node.run("t2", is_single=True)
    assert node.files("t2") == {"app/shop.db"}
    assert node.status("t2").outside_data


@on_a_node
async def test_container_of_the_previous_release_stays_stopped_once_another_has_run(node: Node) -> None:
    await node.run("t1")
    await keep_as_the_previous_release(node, "t1")
    await node.run("t2", a_spec("img:v2"), is_single=True)
    await node.delete("t2")
    await node.run("t3", is_single=True)
    assert not node.files("t3")
    assert node.host.kept


@on_a_node
async def test_held_container_outlasts_a_disk_that_is_mounted_late(node: Node) -> None:
    await node.run("t1")
    await node.write_database("t1")
    directory = node.storage.directory("t1")
    node.held = ("t1",)
    await node.delete("t1")
    await asyncio.sleep(60)
    hidden = directory.rename(directory.with_name("unmounted"))
    await asyncio.sleep(3600)
    hidden.rename(directory)
    await node.run("t2", predecessor="t1")
    assert node.files("t2") == {"app/shop.db"}


@pytest.mark.parametrize("loses_tasks", [False, True], ids=["kill", "power cut"])
@pytest.mark.parametrize("moment", range(0, 800, 25))
@on_a_node
async def test_daemon_may_die_at_any_moment_of_a_handover(node: Node, moment: int, loses_tasks: bool) -> None:
    await node.run("t1")
    await node.write_database("t1")
    node.held = ("t1",)
    await node.crash("t1")
    node.assign("t2", predecessor="t1")
    await asyncio.sleep(moment / 1000)
    await node.kill()
    if loses_tasks:
        node.host.reboot()
        node.host.states.delete("t1")
        node._assigned.pop("t1")
    await node.start()
    node.send()
    await until(lambda: node.status("t2").state >= TaskState.RUNNING)
    last = "t2"
    if is_terminal(node.status("t2").state):
        last = "t3"
        await node.run("t3", predecessor="t1")
    assert node.files(last) == {"app/shop.db"}
    assert node.status(last).outside_data
    assert [task for task, container in node.host.containers.items() if container.running] == [last]
