"""Builders for manager tests: stored records, and a dispatcher on a real store."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

import msgspec

from stackd import __version__
from stackd.api.agent.messages import Hello
from stackd.base.ids import BlobDigest, NodeId, ServiceId, TaskId
from stackd.base.records import encode
from stackd.base.time import Instant
from stackd.engine.admit.inputs import Applied, Input, RegisterNode, Reply, ReportNode, ReportTasks
from stackd.engine.state.model import Blob, Node, Row, Service, SpecRow, Task
from stackd.engine.state.status import NodeStatus, TaskStatus
from stackd.engine.state.store import Store, Transaction
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import NodeDescription, NodeState
from stackd.engine.state.view import TABLE_OF
from stackd.manager.dispatcher.dispatcher import Dispatcher
from stackd.spec.stack import ContainerSpec, FileRef, ServiceSettings, TaskSpec
from stackd.spec.stack.digest import blob_digest, spec_digest

NODE = NodeId("n1")
NOW = Instant(1)


def a_spec(image: str = "img:v1", *, files: Iterable[bytes] = ()) -> TaskSpec:
    refs = tuple(FileRef(source="s", target="/s", digest=blob_digest(data)) for data in files)
    return TaskSpec(container=ContainerSpec(image=image, secrets=refs))


def a_spec_row(spec: TaskSpec) -> SpecRow:
    return SpecRow(digest=spec_digest(spec), spec=spec)


def a_secret(data: bytes) -> Blob:
    return Blob(digest=blob_digest(data), data=data[::-1], sealed=True)


def unseal(sealed: bytes, _digest: BlobDigest) -> bytes:
    """Decrypt a secret value that the `a_secret` test builder encrypted."""
    return sealed[::-1]


def a_service() -> Service:
    settings = ServiceSettings()
    return Service(
        id=ServiceId("s1"),
        stack="shop",
        name="shop_web",
        spec=spec_digest(a_spec()),
        settings=settings,
        created_at=NOW,
        updated_at=NOW,
    )


def a_task(
    task_id: str = "t1", *, spec: TaskSpec | None = None, node: str = NODE, desired: TaskState = TaskState.RUNNING
) -> Task:
    digest = spec_digest(spec or a_spec())
    return Task(
        id=TaskId(task_id),
        service_id=ServiceId("s1"),
        slot=1,
        spec=digest,
        desired=desired,
        created_at=NOW,
        node_id=NodeId(node),
    )


def a_task_status(task_id: str = "t1", state: TaskState = TaskState.ASSIGNED) -> TaskStatus:
    return TaskStatus(id=TaskId(task_id), state=state, at=NOW)


def a_node_status(node: str = NODE, state: NodeState = NodeState.READY) -> NodeStatus:
    return NodeStatus(id=NodeId(node), state=state, at=NOW, version=__version__)


def a_hello(node: str = NODE) -> Hello:
    return Hello(node_id=NodeId(node), description=NodeDescription(hostname=node), version=__version__)


class DispatcherHarness:
    """A store and a dispatcher, with a fake writer that records all inputs and stores task statuses and registrations."""

    def __init__(self, *rows: Row) -> None:
        self.store = Store()
        self.inputs: list[Input] = []
        self.reply: Reply = Applied(changed=True)
        self.failure: Exception | None = None
        self.removes_at_once = False
        self.write_seconds = 0.0
        self.live_hosts: set[str] = set()
        self.dispatcher: Dispatcher | None = None
        self.write(*rows)
        self.dispatcher = Dispatcher(self.store.view, self.submit, unseal, b"key", probe=self._probe)

    async def _probe(self, address: str) -> bool:
        return address in self.live_hosts

    async def submit(self, command: Input) -> Reply:
        if self.failure is not None:
            raise self.failure
        if self.write_seconds:
            await asyncio.sleep(self.write_seconds)
        self.inputs.append(command)
        if isinstance(command, ReportTasks):
            self.write(*command.statuses)
        elif isinstance(command, ReportNode) and (status := self.store.view.node_statuses.get(command.id)):
            self.write(msgspec.structs.replace(status, state=command.state))
        elif isinstance(command, RegisterNode) and isinstance(self.reply, Applied) and not self.removes_at_once:
            self.write(Node(id=command.id, created_at=NOW))
        return self.reply

    def write(self, *rows: Row, delete: Iterable[Row] = ()) -> None:
        """Apply one log entry to the store, and notify the dispatcher of the change."""
        deletes = tuple((TABLE_OF[type(row)], row.key) for row in delete)
        entry = encode(Transaction(now=NOW, puts=rows, deletes=deletes))
        changes = self.store.apply(self.store.index + 1, entry)
        if self.dispatcher is not None:
            self.dispatcher.notice(changes)
