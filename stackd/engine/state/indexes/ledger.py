"""Per-node resource accounting (the ledger), updated with every changed record so that scheduling a task needs no scan.

The ledger is derived and never stored; a restored state rebuilds the same one. It remembers what each task reserved, so exactly
that amount is released later. A task holds its reservation from assignment until it has actually stopped, regardless of its
desired state (semantics 13).

`by_load` orders the schedulable nodes by their number of tasks that should run, which is the order in which the scheduler
considers them.

The ledger also tracks the IP addresses in use. An address is free if no task or service references it, so addresses cannot
leak.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from types import MappingProxyType
from typing import NamedTuple

import msgspec

from stackd.base.ids import NodeId, ServiceId, TaskId
from stackd.engine.state.indexes.addresses import AddressIndex, Attachments, attachments_held
from stackd.engine.state.indexes.containers import Counts, Rows, SortedKeys
from stackd.engine.state.indexes.failures import Failure, Failures, failure_of
from stackd.engine.state.indexes.resources import NOTHING, minus, plus
from stackd.engine.state.indexes.run_outcomes import JobRun, RunOutcomes, run_of
from stackd.engine.state.indexes.task_counts import TaskCounts, running_of, underway_of
from stackd.engine.state.model import Node, SpecRow, Task
from stackd.engine.state.status import NodeStatus, TaskStatus
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability, NodeState
from stackd.spec.stack import Resources, TaskSpec

Listener = tuple[str, int]
"""A protocol and port number, which can be bound once per node."""


def listeners(spec: TaskSpec) -> frozenset[Listener]:
    """Return the host ports that a task binds on its node.

    Ingress-mode ports count too, unless a routing mesh shares them. A port without a number yet (published 0) conflicts with
    nothing.
    """
    return frozenset((port.protocol, port.published) for port in spec.ports if port.published)


def is_schedulable(node: Node | None, status: NodeStatus | None) -> bool:
    """Return True if the node could receive tasks at all: it is ready, its availability is active, and it has a way to run
    them, with or without Docker.
    """
    if node is None or status is None:
        return False
    ready = status.state is NodeState.READY and node.availability is Availability.ACTIVE
    return ready and bool(status.description.executors)


class Charge(NamedTuple):
    """The resources and ports that one task holds on its node. `live` is False once the task was told to stop; it then no
    longer counts when the scheduler spreads tasks.
    """

    service_id: ServiceId
    node_id: NodeId
    reserved: Resources
    ports: frozenset[Listener]
    live: bool


class Usage(NamedTuple):
    """The resources held by all tasks of one node.

    `ports` counts the tasks on each port, `live` the tasks that should run, and `stopping` those whose resources will soon be
    free.
    """

    reserved: Resources = NOTHING
    ports: Mapping[Listener, int] = MappingProxyType({})
    live: int = 0
    stopping: int = 0

    def plus(self, charge: Charge) -> Usage:
        return self._changed(plus(self.reserved, charge.reserved), charge, 1)

    def minus(self, charge: Charge) -> Usage:
        return self._changed(minus(self.reserved, charge.reserved), charge, -1)

    def _changed(self, reserved: Resources, charge: Charge, by: int) -> Usage:
        live, stopping = (by, 0) if charge.live else (0, by)
        return Usage(reserved, self._counted(charge, by), self.live + live, self.stopping + stopping)

    def _counted(self, charge: Charge, by: int) -> Mapping[Listener, int]:
        if not charge.ports:
            return self.ports
        counts = Counter(self.ports)
        for port in charge.ports:
            counts[port] += by
        return {port: count for port, count in counts.items() if count}


UNUSED = Usage()


def holds_resources(task: Task, status: TaskStatus | None) -> bool:
    """Return True if the task currently holds resources on its node."""
    return bool(task.node_id) and status is not None and TaskState.ASSIGNED <= status.state <= TaskState.RUNNING


def charge_of(task: Task | None, status: TaskStatus | None, specs: Rows[SpecRow]) -> Charge | None:
    """Return the resources and ports that a task currently holds, or None."""
    if task is None or not holds_resources(task, status):
        return None
    row = specs.get(task.spec)
    live = task.desired <= TaskState.COMPLETE
    if row is None:
        return Charge(task.service_id, task.node_id, NOTHING, frozenset(), live)
    reserved = row.spec.reservations
    if reserved.generic or task.generic:
        reserved = msgspec.structs.replace(reserved, generic=task.generic)
    return Charge(task.service_id, task.node_id, reserved, listeners(row.spec) if row.spec.ports else frozenset(), live)


class TaskAccount(NamedTuple):
    """One task's contribution to the cluster-wide totals of resource usage, addresses, failures and task counts."""

    charge: Charge | None = None
    attachments: Attachments = ()
    failure: Failure | None = None
    underway: ServiceId | None = None
    running: ServiceId | None = None
    run: JobRun | None = None


EMPTY_ACCOUNT = TaskAccount()


def account_of(task: Task | None, status: TaskStatus | None, specs: Rows[SpecRow]) -> TaskAccount:
    """Compute a task's current contribution to the totals of resource usage, addresses, failures and task counts."""
    if task is None:
        return EMPTY_ACCOUNT
    return TaskAccount(
        charge_of(task, status, specs),
        attachments_held(task, status) if task.attachments else (),
        failure_of(task, status) if status is not None and (status.state > TaskState.RUNNING or status.lacks_image) else None,
        underway_of(task, status),
        running_of(task, status),
        run_of(task, status) if task.iteration else None,
    )


class Ledger:
    """In-memory totals over all tasks, updated incrementally so that the scheduler and allocator need no scans.

    It holds each node's resource usage, the schedulable nodes ordered `by_load`, the IP `addresses` in use, the task
    `failures`, each service's numbers of `running` and not yet started (`underway`) tasks, and the `run_outcomes` of jobs.
    """

    def __init__(self) -> None:
        self.addresses = AddressIndex()
        self.failures = Failures()
        self.underway = TaskCounts()
        self.running = TaskCounts()
        self.run_outcomes = RunOutcomes()
        self._accounts: dict[str, TaskAccount] = {}
        self._usage: dict[str, Usage] = {}
        self._members = Counts()
        self._by_load = SortedKeys()
        self._moved: dict[str, int] = {}
        """Nodes whose task count has changed since the list of nodes by load was last sorted, each with the count under which
        it is still listed.
        """

    def fork(self) -> Ledger:
        other = Ledger()
        other.addresses = self.addresses.fork()
        other.failures = self.failures.fork()
        other.underway = self.underway.fork()
        other.running = self.running.fork()
        other.run_outcomes = self.run_outcomes.fork()
        other._by_load = self.by_load.fork()
        other._members = self._members.fork()
        other._accounts = self._accounts.copy()
        other._usage = self._usage.copy()
        return other

    @property
    def by_load(self) -> SortedKeys:
        """Return the schedulable nodes ordered by load. Sorting is lazy, because a node often gets several tasks between
        reads.
        """
        if self._moved:
            moves = ((before, self._usage[node_id].live, node_id) for node_id, before in self._moved.items())
            self._by_load.renumber([move for move in moves if move[0] != move[1]])
            self._moved.clear()
        return self._by_load

    def usage(self, node_id: NodeId) -> Usage:
        return self._usage.get(node_id) or UNUSED

    def live_tasks(self, service_id: ServiceId, node_id: NodeId) -> int:
        """Return the number of a service's tasks on a node that have neither ended nor been told to stop."""
        return self._members.of(service_id).get(node_id, 0)

    def live_tasks_by_node(self, service_id: ServiceId) -> Mapping[str, int]:
        """Return, for each node that has any, the number of a service's tasks that have neither ended nor been told to stop."""
        return self._members.of(service_id)

    def charge(self, task_id: TaskId) -> Charge | None:
        """Return the resources and ports that a task currently holds on its node, or None."""
        return (self._accounts.get(task_id) or EMPTY_ACCOUNT).charge

    def update_task(self, task_id: str, account: TaskAccount) -> None:
        """Replace a task's previous contribution to the resource usage and task count totals with `account`."""
        before = self._accounts.get(task_id) or EMPTY_ACCOUNT
        if before == account:
            return
        if account == EMPTY_ACCOUNT:
            self._accounts.pop(task_id, None)
        else:
            self._accounts[task_id] = account
        counts = (
            self._charge,
            self.addresses.add,
            self.failures.add,
            self.underway.add,
            self.running.add,
            self.run_outcomes.add,
        )
        for count, old, new in zip(counts, before, account, strict=True):
            if old == new:
                continue
            if old:
                count(old, -1)  # type: ignore[operator]  # each counter handles the field at the same position
            if new:
                count(new, 1)  # type: ignore[operator]

    def list_node(self, node_id: NodeId, *, is_open: bool) -> None:
        """Add a node to, or remove it from, the list of schedulable nodes."""
        load = self.usage(node_id).live
        if is_open:
            self.by_load.add(load, node_id)
        else:
            self.by_load.discard(load, node_id)

    def _use(self, node_id: NodeId, usage: Usage) -> None:
        self._moved.setdefault(node_id, self.usage(node_id).live)
        self._usage[node_id] = usage

    def _charge(self, charge: Charge, by: int) -> None:
        usage = self.usage(charge.node_id)
        self._use(charge.node_id, usage.plus(charge) if by > 0 else usage.minus(charge))
        if charge.live:
            self._members.add(charge.service_id, charge.node_id, by)
