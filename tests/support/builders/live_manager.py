"""A live manager for tests, with a real writer, engine and store on in-memory consensus and a fake node that runs tasks.

`play` runs a test coroutine against it in virtual time.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import aclosing, asynccontextmanager
from typing import Any

import msgspec

from stackd import __version__
from stackd.api.agent.images import LocalImagesReport
from stackd.api.agent.logs import LogFilter, LogLine, LogResults, LogSelector, LogTask
from stackd.api.control.service import APPLY, PLAN, ApplyRequest, ApplyResponse, PlanRequest
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import RpcRouter
from stackd.api.views import PlanView
from stackd.base.errors import Unavailable
from stackd.base.ids import NodeId, TaskId
from stackd.base.time import Duration, Instant
from stackd.engine.admit.inputs import DeployCommit, Input, RegisterNode, Reply, ReportTasks
from stackd.engine.admit.precondition import Precondition
from stackd.engine.slots.health import ServiceHealth, service_health
from stackd.engine.state.model import Service, Task
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.store import Changes, Store
from stackd.engine.state.task_state import Step, TaskState, next_step
from stackd.engine.state.values import NodeDescription, Owner, Principal, PrincipalKind
from stackd.engine.state.values.tag_lookups import TagLookup
from stackd.engine.state.view import View
from stackd.manager.auth.authorization import Authorizer
from stackd.manager.control.build import Control
from stackd.manager.control.handlers import ManagerIdentity
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.image_tags import TagResolver
from stackd.manager.deploy.staging import deploy, prepare
from stackd.manager.dispatcher.exec_streams import ExecStreams
from stackd.manager.dispatcher.fresh_look import FreshLook
from stackd.manager.dispatcher.local_images import LocalCopies, copies_of
from stackd.manager.dispatcher.volume_streams import VolumeOperations
from stackd.security.keys import KEY_BYTES, RootKey
from stackd.spec.stack import CONTAINER, Resources, StackSpec
from tests.support.builders.engine import a_node
from tests.support.raft.memory_consensus import MemoryConsensus, MemoryLog
from tests.support.simulator.loop import VirtualClock, run

NODE = NodeId("node1")
ANN = Caller(principal=Principal(kind=PrincipalKind.LOCAL_USER, name="ann"))
OPERATION_SECONDS = 0.2
"""Time that the fake node takes for each task operation."""

_NEXT_STATE = {
    Step.ACCEPT: TaskState.PREPARING,
    Step.PREPARE: TaskState.READY,
    Step.START: TaskState.RUNNING,
    Step.STOP: TaskState.SHUTDOWN,
}


async def at_once[T](function: Callable[..., T], *arguments: object) -> T:
    return function(*arguments)


class MemorySources:
    """Fake controller for GitOps sources (git repositories and directories) that only records its calls."""

    def __init__(self) -> None:
        self.synced: list[tuple[str, bool]] = []
        self.stopped = False
        self.polls: dict[str, Instant] = {}

    async def sync_now(
        self,
        source: str,
        *,
        approve_prune: bool,
        adopt: bool,
        takes_volumes: bool = False,
        insist: bool,
        abandoned: tuple[str, ...] = (),
        precondition: Precondition | None = None,
    ) -> None:
        self.synced.append((source, approve_prune))

    def last_polls(self) -> dict[str, Instant]:
        return dict(self.polls)

    def healing_delay(self, stack: str) -> Duration:
        return Duration(0)

    def sources_in_grace(self) -> list[str]:
        return []

    async def stop_sources(self) -> None:
        self.stopped = True


def a_log_line(at: int, text: bytes, stream: str = "stdout") -> LogLine:
    return LogLine(at=Instant(at), stream=stream, line=text)


class FakeAgentSession:
    """Fake agent session that serves logs by task ID, one line per block.

    An exception among the lines is raised at that point. With `endless`, streams stay open after their last line. `open` counts
    the open streams. A search covers the `tasks`, and the node has kept no logs of removed ones.
    """

    def __init__(self, tasks: Callable[[], Iterable[LogTask]] = tuple) -> None:
        self._tasks = tasks
        self.lines: dict[str, Sequence[LogLine | Exception]] = {}
        self.endless = False
        self.open = 0
        self.commands: ExecStreams | None = None
        """The `exec` sessions that run commands in this fake node's tasks."""
        self.volumes: Any = None
        """Fake backup agent, whose `works` attribute supplies the session's volume operations."""
        self._finished = asyncio.Event()

    def finish(self) -> None:
        """End all open log streams, as if their tasks had exited."""
        self._finished.set()

    def session(self, node_id: NodeId) -> Any:
        """Return a fake agent session for any node."""
        return self

    @property
    def logs(self) -> FakeAgentSession:
        return self

    @property
    def queries(self):
        raise Unavailable("manager.node.silent", "the node is not connected")

    @property
    def volume_operations(self) -> VolumeOperations:
        if self.volumes is None:
            raise Unavailable("manager.node.silent", "the node is not connected")
        works: VolumeOperations = self.volumes.works
        return works

    async def read(
        self,
        task_id: str,
        *,
        follow: bool,
        tail: int,
        since: Instant,
        until: int = 0,
        grep: str = "",
        only_stderr: bool = False,
    ) -> AsyncGenerator[Sequence[LogLine]]:
        self.open += 1
        try:
            for line in self.lines.get(task_id, ()):
                if isinstance(line, Exception):
                    raise line
                if line.at >= since:
                    yield (line,)
            if self.endless:
                await self._finished.wait()
        finally:
            self.open -= 1

    async def search(
        self, selector: LogSelector, wanted: LogFilter, removed: bool, skip: Sequence[TaskId]
    ) -> AsyncGenerator[LogResults]:
        tasks = tuple(task for task in self._tasks() if selector.selects(task) and task.id not in skip)
        found = []
        for index, task in enumerate(tasks):
            for line in self.lines.get(task.id, ()):
                if isinstance(line, Exception):
                    raise line
                if line.at >= wanted.since_ns:
                    found.append((line.at, index, line.stream, line.line))
        yield LogResults(request=1, tasks=tasks, lines=tuple(sorted(found)))

    async def look_up(self, name: str) -> AsyncGenerator[LogResults]:
        yield LogResults(request=1)


class EndlessLogs:
    """Fake agent session with endless logs in blocks of `lines` lines. `taken` counts the blocks that were read."""

    def __init__(self, lines: int = 1) -> None:
        self.lines = lines
        self.taken = 0

    def session(self, node_id: NodeId) -> Any:
        """Return a fake agent session for any node."""
        return self

    @property
    def logs(self) -> EndlessLogs:
        return self

    async def read(
        self,
        task_id: str,
        *,
        follow: bool,
        tail: int,
        since: Instant,
        until: int = 0,
        grep: str = "",
        only_stderr: bool = False,
    ) -> AsyncGenerator[Sequence[LogLine]]:
        while True:
            self.taken += 1
            yield (a_log_line(self.taken, b"x"),) * self.lines
            await asyncio.sleep(0)


class LiveManager:
    """An in-process manager for tests, on the in-memory Raft log `log`. Set `node_works` to False to make its fake node stop
    processing tasks.
    """

    def __init__(
        self,
        log: MemoryLog | None = None,
        *,
        delay_seconds: float = 0.001,
        snapshot_entries: int = 10_000,
        threads: bool = False,
    ) -> None:
        """Set up the test manager. With `threads`, plans are computed in a thread as in production, which needs real time
        instead of virtual time.
        """
        self.log = log or MemoryLog()
        self.consensus = MemoryConsensus(self.log, delay_seconds=delay_seconds, snapshot_entries=snapshot_entries)
        self.key = RootKey(bytes(KEY_BYTES))
        self.sources = MemorySources()
        self.logs = FakeAgentSession(self._logged_tasks)
        self.node_works = True
        self.stops = 0
        self.registry: dict[str, str] = {}
        """Fake registry: the digest of each image tag."""
        self.registry_errors: dict[str, str] = {}
        """The tags whose lookup fails, each with `missing`, `denied` or `unreachable`."""
        self.local_images: set[str] = set()
        """The image tags that were built on the manager's node."""
        self.node_images: dict[NodeId, LocalImagesReport] = {}
        """What each node answers when it is asked for its own images."""
        self._threads = threads
        self.clock = VirtualClock()
        self.writer: Writer
        self.calls: RpcRouter
        self._group: asyncio.TaskGroup

    @asynccontextmanager
    async def running(self, *, node: bool = True) -> AsyncIterator[LiveManager]:
        snapshot = await self.consensus.start()
        store = Store() if snapshot is None else Store.restore(snapshot)
        self.writer = Writer(store, self.consensus, self.clock, random.Random(7))
        self.writer.listen(self._work)
        self.tags = TagResolver(lambda: self.view, self._ask, self.writer.submit, self._find_copies)
        self.look = FreshLook(lambda: self.view, self.logs.session)
        control = Control(
            identity=ManagerIdentity(node_id=NODE, version=__version__, data_dir="/var/lib/stackd", pid=42),
            writer=self.writer,
            sealer=self.key,
            sources=self.sources,
            session_of=self.logs.session,
            node_idle=self._idle,
            stop=self._stop,
            off_loop=asyncio.to_thread if self._threads else at_once,
            tags=self.tags,
        )
        self.handlers = control.handlers
        self.calls = RpcRouter(self.handlers, access=Authorizer(lambda: self.view))
        async with asyncio.TaskGroup() as group:
            self._group = group
            life = group.create_task(self.writer.run())
            await self.writer.wait_ready()
            if node:
                await self.writer.submit(self.registration())
            try:
                yield self
            finally:
                self.node_works = False
                life.cancel()

    @staticmethod
    def registration() -> RegisterNode:
        description = NodeDescription(
            hostname="host1",
            executors=("fake", CONTAINER),
            features=("ports-map",),
            resources=Resources(nano_cpus=8 * 10**9),
        )
        return RegisterNode(id=NODE, description=description, node=a_node(1), version=__version__)

    def _logged_tasks(self) -> list[LogTask]:
        return [
            LogTask(id=task.id, stack=service.stack, service=service.name, slot=task.slot)
            for service in self.view.services.values()
            for task in self.view.tasks_of_service(service.id)
        ]

    async def _ask(self, image: str) -> TagLookup:
        if image in self.local_images:
            return TagLookup(image=image, is_local=True)
        if error := self.registry_errors.get(image):
            return TagLookup(image=image, code=f"image.registry.{error}", message=error)
        return TagLookup(image=image, digest=self.registry.get(image, ""))

    async def _find_copies(self, tags: Sequence[str]) -> dict[str, LocalCopies]:
        return {tag: copies_of(self.view, tag, self.node_images) for tag in tags}

    async def _idle(self) -> None:
        """Return at once, because the fake node has nothing to clean up."""

    async def _stop(self) -> None:
        self.stops += 1

    def _work(self, changes: Changes) -> None:
        """Schedule the fake node's next operation for each changed task."""
        for row in changes.puts:
            task_id = row.id if isinstance(row, Task | TaskStatus) else None
            if task_id is not None and self.view.tasks.get(task_id) is not None:
                asyncio.get_running_loop().call_later(OPERATION_SECONDS, self._operate, task_id)

    def _operate(self, task_id: str) -> None:
        task = self.view.tasks.get(task_id)
        status = self.view.statuses.get(task_id)
        if not self.node_works or task is None or status is None or status.state < TaskState.ASSIGNED:
            return
        if state := _NEXT_STATE.get(next_step(status.state, task.desired)):
            report = msgspec.structs.replace(status, state=state, message="done")
            self._group.create_task(self._report(ReportTasks(node_id=NODE, statuses=(report,))))

    async def _report(self, report: ReportTasks) -> None:
        try:
            await self.writer.submit(report)
        except Exception:
            if self.node_works:
                raise

    # Helpers for tests.

    @property
    def view(self) -> View:
        return self.writer.view

    async def submit(self, *inputs: Input) -> tuple[Reply, ...]:
        return await self.writer.submit_all(inputs)

    async def apply(self, *stacks: StackSpec, adopt: bool = False, base_version: int = 0) -> ApplyResponse:
        files = tuple(f"{stack.name}.yaml" for stack in stacks)
        request = ApplyRequest(stacks=stacks, files=files, adopt=adopt, base_version=base_version)
        return await self.calls.call(APPLY, request, ANN)

    async def deploy_from_source(self, *stacks: StackSpec, prune: tuple[str, ...] = (), source: str = "main") -> Reply:
        """Deploy stacks on behalf of a GitOps source (a git repository or directory), which then owns them."""
        content = prepare([(stack, Owner(source=source, file=f"{stack.name}.yaml")) for stack in stacks], self.key)
        command = DeployCommit(
            label=f"commit of {stacks[0].name}" if stacks else "empty",
            source=source,
            stacks=content.manifests,
            principal=Principal(kind=PrincipalKind.SOURCE, name=source),
            prune=prune,
        )
        return await deploy(self.writer, content, command)

    async def plan(self, *stacks: StackSpec) -> PlanView:
        request = PlanRequest(stacks=stacks, files=tuple(f"{stack.name}.yaml" for stack in stacks))
        return await self.calls.call(PLAN, request, ANN)

    def service(self, name: str = "shop_web") -> Service:
        service = self.view.service_named(name)
        assert service is not None
        return service

    def tasks(self, name: str = "shop_web") -> Sequence[Task]:
        return self.view.tasks_of_service(self.service(name).id)

    def running_tasks(self, name: str = "shop_web") -> int:
        return sum(self.view.status_of(task.id).state is TaskState.RUNNING for task in self.tasks(name))

    async def until(self, predicate: Callable[[], bool], seconds: float = 300.0) -> None:
        """Wait until the predicate is true, checking after each applied Raft log entry."""
        async with asyncio.timeout(seconds):
            while not predicate():
                await self.writer.applied.wait_past(self.writer.applied.index)

    async def settle(self) -> None:
        """Wait until all stacks have converged."""

        def settled() -> bool:
            return all(item.converged for item in self._services())

        await self.until(settled)

    def _services(self) -> Sequence[ServiceHealth]:
        return [service_health(self.view, service) for service in self.view.services.values()]


def play[T](story: Callable[[LiveManager], Awaitable[T]], manager: LiveManager | None = None, *, node: bool = True) -> T:
    """Run a test coroutine against a live manager, in virtual time."""

    async def main() -> T:
        async with (manager or LiveManager()).running(node=node) as live:
            return await story(live)

    return run(main())


async def first[T](items: AsyncIterator[T], number: int, seconds: float = 60.0) -> list[T]:
    """Return the first `number` items of a stream and close it."""
    found: list[T] = []
    async with asyncio.timeout(seconds):
        assert isinstance(items, AsyncGenerator)
        async with aclosing(items):
            async for item in items:
                found.append(item)
                if len(found) == number:
                    break
    return found
