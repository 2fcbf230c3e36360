"""The task runners of a node, kept in line with the manager's assignments.

After a complete set of assignments, every task that isn't in the set is being removed. An incremental update applies only to
the message directly before it. The contents of configs and secrets are held here, in memory only.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial

import msgspec

from stackd.agent.executor.base import Executor, TaskContext
from stackd.agent.executor.network.dynamic_ports import IsFree, Listener, choose_ports, listens_nobody
from stackd.agent.executor.pull_policy import named_exactly
from stackd.agent.tasks.mounted_files import NoFiles, SideFiles
from stackd.agent.tasks.runner import RETRY_FIRST_SECONDS, RETRY_MAX_SECONDS, Worker
from stackd.agent.tasks.state_store import StoredTask, TaskStateStore
from stackd.api.agent.messages import Assignment, Assignments
from stackd.base.errors import StackdError
from stackd.base.ids import BlobDigest, NodeId, ServiceId, SpecDigest, TaskId
from stackd.base.time import Clock, Instant
from stackd.engine.slots.volumes import persistent_volumes
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.taskstate import TaskState, is_terminal
from stackd.engine.state.values import PushedImage
from stackd.spec.stack import ContainerSpec, NetworkSpec, TaskSpec
from stackd.util.retry import Backoff

log = logging.getLogger(__name__)

ADOPTION_SECONDS = 10.0
"""Time that the agent waits for restored tasks to be adopted before it connects to a manager. Adoption continues afterwards."""


class OutOfStep(StackdError):
    """A manager's message is out of sequence. The session restarts with a complete set of assignments."""

    def __init__(self, why: str) -> None:
        super().__init__("agent.assignments.out_of_step", why)


class Workforce:
    """The task runners of one node. They run in `group`; when it is cancelled, the tasks themselves keep running."""

    def __init__(
        self,
        node_id: NodeId,
        executor: Executor,
        store: TaskStateStore,
        report: Callable[[TaskStatus], None],
        clock: Clock,
        group: asyncio.TaskGroup,
        is_free: IsFree = listens_nobody,
        files: SideFiles | None = None,
    ) -> None:
        self._node_id = node_id
        self._executor = executor
        self._store = store
        self._report = report
        self._clock = clock
        self._group = group
        self._is_free = is_free
        self._files = files or NoFiles()
        self._workers: dict[TaskId, Worker] = {}
        self._specs: dict[SpecDigest, TaskSpec] = {}
        self._contents: dict[BlobDigest, bytes] = {}
        self._networks: dict[str, NetworkSpec] = {}
        self._withheld: Counter[str] = Counter()
        self._leaving: list[str] = []
        self._untold: list[str] = []
        """Volumes whose move was interrupted. They stay locked until a manager sends a complete set of assignments."""
        self._moved = asyncio.Event()
        """Set whenever a task's status changes."""
        self._sequence = 0
        self._fenced = False
        self._swept = False
        self._idle = asyncio.Event()
        self._idle.set()

    async def wait_idle(self) -> None:
        """Wait until every task has been discarded and removed from the host."""
        await self._idle.wait()

    def worker(self, task_id: TaskId) -> Worker | None:
        return self._workers.get(task_id)

    def statuses(self) -> dict[TaskId, TaskStatus]:
        return {task_id: worker.status for task_id, worker in self._workers.items()}

    def waiting(self) -> list[str]:
        """Return, for each task that is blocked on a manager, a description of what it needs."""
        return [what for worker in self._workers.values() if (what := worker.waits_for)]

    def users_of(self, volume: str) -> list[Worker]:
        """Return the runners of the unfinished tasks that use a volume, from PREPARING to RUNNING."""
        return [
            worker
            for worker in self._workers.values()
            if TaskState.PREPARING <= worker.status.state <= TaskState.RUNNING and volume in persistent_volumes(worker.spec)
        ]

    @asynccontextmanager
    async def withheld(self, volume: str) -> AsyncIterator[None]:
        """Prevent tasks from starting to use the volume inside the block."""
        self._withheld[volume] += 1
        self._supply()
        try:
            yield
        finally:
            self._withheld[volume] -= 1
            self._supply()

    @asynccontextmanager
    async def leaving(self, volume: str) -> AsyncIterator[None]:
        """Lock a volume inside the block while it moves to another node. Raises OSError.

        If the session or the agent ends inside the block, the outcome of the move is unknown. The volume then stays locked
        until a manager sends a complete set of assignments.
        """
        self._note_leaving(volume)
        async with self.withheld(volume):
            try:
                yield
            except asyncio.CancelledError:
                self._withhold_until_told(volume)
                raise
            finally:
                self._leaving.remove(volume)
        self._note_leaving()

    def _withhold_until_told(self, volume: str) -> None:
        self._withheld[volume] += 1
        self._untold.append(volume)

    def _note_leaving(self, *volumes: str) -> None:
        self._store.save_leaving((*self._untold, *self._leaving, *volumes))
        self._leaving.extend(volumes)

    async def until_unused(self, volume: str) -> None:
        """Wait until no task uses the volume."""
        while self.users_of(volume):
            self._moved.clear()
            await self._moved.wait()

    @property
    def has_tasks_to_fence(self) -> bool:
        """Return True if any task must stop when the node's lease expires."""
        return any(worker.is_to_be_fenced for worker in self._workers.values())

    def fence(self) -> None:
        """Stop all tasks that require a lease, and block new ones. Called when the lease expires."""
        self._fenced = True
        for worker in self._workers.values():
            worker.fence()

    def unfence(self) -> None:
        """Allow tasks that require a lease to start again. Called when the lease is renewed."""
        self._fenced = False
        for worker in self._workers.values():
            worker.unfence()

    async def restore(self) -> None:
        """Load the tasks that a previous agent process saved, and wait until each has been looked up on the host."""
        for volume in self._store.load_leaving():
            self._withhold_until_told(volume)
        for stored in self._store.load():
            self._employ(stored)
        try:
            async with asyncio.timeout(ADOPTION_SECONDS):
                for worker in tuple(self._workers.values()):
                    await worker.adopted.wait()
        except TimeoutError:
            log.warning("timed out waiting for existing tasks to be adopted: seconds=%s", ADOPTION_SECONDS)

    def apply(self, message: Assignments) -> None:
        """Apply an assignments message. Raises OutOfSequence if an earlier one is missing, which only a complete set can
        repair.
        """
        if message.complete:
            self._specs.clear()
            self._contents.clear()
            self._networks.clear()
        elif message.sequence != self._sequence + 1:
            raise OutOfStep(f"received assignments message {message.sequence} after {self._sequence}")
        self._sequence = message.sequence
        if message.complete or message.logins is not None:
            self._executor.images.logins.replace_all(message.logins or ())
        if message.complete or message.images is not None:
            news = self._executor.images.pushed.heed(message.images or ())
            for image in () if message.complete else news:  # prefetch new pushes only; tasks fetch older images on demand
                self._group.create_task(self._take(image), name=f"image {image.name}")
        self._specs.update((content.digest, content.spec) for content in message.specs)
        self._contents.update((content.digest, content.data) for content in message.files)
        self._networks.update((network.name, network) for network in message.networks)
        for assignment in message.tasks:
            self._assign(assignment)
        for task_id in self._departed(message):
            self._workers[task_id].discard()
        for name in message.dropped:
            self._specs.pop(SpecDigest(name), None)
            self._contents.pop(BlobDigest(name), None)
        for name in message.dropped_networks:
            self._networks.pop(name, None)
        if message.files or message.networks:
            self._supply()
        if message.complete and self._untold:
            self._withheld.subtract(self._untold)
            self._untold.clear()
            self._note_leaving()
            self._supply()
        if message.complete and not self._swept:
            self._swept = True
            self._group.create_task(self._sweep(), name="sweep")

    async def _take(self, image: PushedImage) -> None:
        try:
            await self._executor.images.take(image)
        except (StackdError, OSError) as error:
            log.info("failed to prefetch a pushed image: image=%s error=%s", image.name, error)

    def _assign(self, assignment: Assignment) -> None:
        if worker := self._workers.get(assignment.id):
            worker.assign(assignment)
            return
        spec = self._specs.get(assignment.spec_digest)
        if spec is None:
            raise OutOfStep(f"the manager has not sent spec {assignment.spec_digest} for task {assignment.id}")
        offered = (*assignment.ports, *assignment.status.ports)
        spec, ports = choose_ports(spec, offered, *self._listeners(assignment), self._is_free)
        status = msgspec.structs.replace(assignment.status, ports=ports)
        self._employ(StoredTask(assignment=assignment, spec=spec, status=status))

    def _listeners(self, newcomer: Assignment) -> tuple[set[Listener], set[Listener]]:
        """Return the host ports that a new task may reuse (its own and its predecessor's), and those that other tasks hold."""
        own: set[Listener] = {(port.protocol, port.published) for port in newcomer.status.ports}
        others: set[Listener] = set()
        for worker in self._workers.values():
            before = worker.assignment
            is_own = newcomer.ports and (before.service_id, before.slot) == (newcomer.service_id, newcomer.slot)
            if not is_terminal(worker.status.state):
                (own if is_own else others).update(worker.listeners)
        return own, others

    def _departed(self, message: Assignments) -> list[TaskId]:
        """Return the local tasks that the message removes, explicitly or by omission from a complete set."""
        if not message.complete:
            return [task_id for task_id in message.removed if task_id in self._workers]
        staying = {assignment.id for assignment in message.tasks}
        return [task_id for task_id in self._workers if task_id not in staying]

    def _supply(self) -> None:
        """Make every runner check whether it can continue."""
        for worker in self._workers.values():
            worker.reconsider()

    def _employ(self, stored: StoredTask) -> Worker:
        context = TaskContext(stored.assignment, self._files.placed(named_exactly(stored.spec)), self._contents, self._networks)
        controller = self._executor.controller(context)
        worker = Worker(stored, controller, context, self._store, self._hear, self._clock)
        worker.has_to_wait = partial(self._is_awaited, stored.assignment)
        worker.is_withheld = partial(self._needs_withheld, stored.spec)
        worker.fetch_files = partial(self._files.lay_out, stored.spec)
        self._workers[stored.assignment.id] = worker
        if self._fenced:
            worker.fence()
        self._idle.clear()
        self._group.create_task(self._run(worker), name=f"task {stored.assignment.id}")
        return worker

    def _is_awaited(self, newcomer: Assignment) -> bool:
        """Return True if another task of the same slot is still stopping on this node.

        The manager normally orders this itself, except for tasks that it has given up on, as when a removed node joins again.
        """
        slot = newcomer.stack, newcomer.service, newcomer.slot
        stopping = (
            worker.assignment
            for worker in self._workers.values()
            if worker.assignment.desired > TaskState.COMPLETE and not is_terminal(worker.status.state)
        )
        return any((other.stack, other.service, other.slot) == slot for other in stopping)

    def _needs_withheld(self, spec: TaskSpec) -> bool:
        return self._withheld.total() > 0 and any(self._withheld[volume] for volume in persistent_volumes(spec))

    def _hear(self, status: TaskStatus) -> None:
        self._moved.set()
        self._report(status)
        if is_terminal(status.state):
            self._supply()  # the next task in its slot may be waiting for this

    async def _run(self, worker: Worker) -> None:
        await worker.run()
        del self._workers[worker.assignment.id]
        await self._files.keep(lambda: [one.spec for one in self._workers.values()])
        if not self._workers:
            self._idle.set()

    async def _sweep(self) -> None:
        """Remove tasks that previous agent processes left on the host and that are no longer assigned."""
        backoff = Backoff(RETRY_FIRST_SECONDS, RETRY_MAX_SECONDS)
        while True:
            try:
                found = await self._executor.known_tasks()
                break
            except StackdError as error:
                log.info("failed to list leftover tasks, retrying: error=%s", error)
            await asyncio.sleep(backoff.next_delay())
        for task_id in found:
            if task_id not in self._workers:
                log.info("removing an unassigned task: task=%s", task_id)
                self._employ(_leftover(task_id, self._node_id)).discard()


def _leftover(task_id: TaskId, node_id: NodeId) -> StoredTask:
    """Return a placeholder for a leftover task of which only the ID is known. That is enough to remove it."""
    status = TaskStatus(id=task_id, state=TaskState.SHUTDOWN, at=Instant(0))
    assignment = Assignment(
        id=task_id,
        service_id=ServiceId(""),
        stack="",
        service="",
        slot=0,
        node_id=node_id,
        spec_digest=SpecDigest(""),
        desired=TaskState.SHUTDOWN,
        status=status,
    )
    return StoredTask(assignment=assignment, spec=TaskSpec(container=ContainerSpec(image="")), status=status)
