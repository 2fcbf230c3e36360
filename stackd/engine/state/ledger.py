"""What the tasks of each node take up, kept up to date with every applied row, so that placing one task scans nothing.

A ledger is derived: it is never stored, and a restored state has the same one. It remembers what it charged for each task,
so a task is always credited with exactly what it was charged. Tasks count from being assigned until they have really
stopped, whatever is desired of them (semantics 13).

It keeps the nodes in the order in which they come up for a task: `by_load` has exactly the open nodes (`is_open`),
each under the number of its tasks that should run. `by_id` has all nodes, in the order in which a global service is updated.

It also knows which addresses are in use. There is no list of free ones to get out of step: an address is free if no record
of a task or an endpoint names it, and so none can leak.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from types import MappingProxyType
from typing import NamedTuple

import msgspec

from stackd.base.ids import NodeId, ServiceId, TaskId
from stackd.engine.state.addresses import Addresses, Attachments, attachments_held
from stackd.engine.state.failures import Failure, Failures, failure_of
from stackd.engine.state.fates import Fates, Run, run_of
from stackd.engine.state.model import Node, SpecRow, Task
from stackd.engine.state.resources import NOTHING, minus, plus
from stackd.engine.state.status import NodeStatus, TaskStatus
from stackd.engine.state.tables import Counts, Ordered, Rows
from stackd.engine.state.tally import Tally, running_of, underway_of
from stackd.engine.state.taskstate import TaskState
from stackd.engine.state.values import Availability, NodeState
from stackd.spec.stack import Resources, TaskSpec

Listener = tuple[str, int]
"""Protocol and port; a node has each of them once."""


def listeners(spec: TaskSpec) -> frozenset[Listener]:
    """The ports of a node that a task listens on. An ingress port is one listener per port and node too, as long as there is
    no routing mesh to share it. A port that is still to be chosen (published 0) collides with nothing."""
    return frozenset((port.protocol, port.published) for port in spec.ports if port.published)


def is_open(node: Node | None, status: NodeStatus | None) -> bool:
    """Whether the node passes the filters that concern every demand: it is ready, and has something to run tasks with."""
    if node is None or status is None:
        return False
    ready = status.state is NodeState.READY and node.availability is Availability.ACTIVE
    return ready and bool(status.description.executors)


class Charge(NamedTuple):
    """What one task takes up on its node. `live`: it should run, so it counts when tasks are spread."""

    service_id: ServiceId
    node_id: NodeId
    reserved: Resources
    ports: frozenset[Listener]
    live: bool


class Usage(NamedTuple):
    """What all tasks of one node take up. `ports` counts the tasks on each listener, `live` those that should run, `stopping`
    the others, whose room will be free soon."""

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


def holds(task: Task, status: TaskStatus | None) -> bool:
    """Whether the task takes up room on its node."""
    return bool(task.node_id) and status is not None and TaskState.ASSIGNED <= status.state <= TaskState.RUNNING


def charge_of(task: Task | None, status: TaskStatus | None, specs: Rows[SpecRow]) -> Charge | None:
    """What the task takes up now, None for nothing."""
    if task is None or not holds(task, status):
        return None
    row = specs.get(task.spec)
    live = task.desired <= TaskState.COMPLETE
    if row is None:
        return Charge(task.service_id, task.node_id, NOTHING, frozenset(), live)
    reserved = row.spec.reservations
    if reserved.generic or task.generic:
        reserved = msgspec.structs.replace(reserved, generic=task.generic)
    return Charge(task.service_id, task.node_id, reserved, listeners(row.spec) if row.spec.ports else frozenset(), live)


class Account(NamedTuple):
    """All that one task counts for."""

    charge: Charge | None = None
    attachments: Attachments = ()
    failure: Failure | None = None
    underway: ServiceId | None = None
    running: ServiceId | None = None
    run: Run | None = None


NOTHING_KNOWN = Account()


def account_of(task: Task | None, status: TaskStatus | None, specs: Rows[SpecRow]) -> Account:
    """What the task counts for now."""
    if task is None:
        return NOTHING_KNOWN
    return Account(
        charge_of(task, status, specs),
        attachments_held(task, status) if task.attachments else (),
        failure_of(task, status) if status is not None and status.state > TaskState.RUNNING else None,
        underway_of(task, status),
        running_of(task, status),
        run_of(task, status) if task.iteration else None,
    )


class Ledger:
    """The usage of every node, the open nodes `by_load`, the `addresses` in use, the `failures` on record, the tasks that are
    `underway` and `running` by service, and the `fates` of the runs of jobs: the sum of the accounts of all tasks."""

    def __init__(self) -> None:
        self.addresses = Addresses()
        self.failures = Failures()
        self.underway = Tally()
        self.running = Tally()
        self.fates = Fates()
        self._accounts: dict[str, Account] = {}
        self._usage: dict[str, Usage] = {}
        self._members = Counts()
        self._by_load = Ordered()
        self._moved: dict[str, int] = {}
        """The nodes whose place in that order is still the one of this load."""
        self.by_id = Ordered()

    def fork(self) -> Ledger:
        other = Ledger()
        other.addresses = self.addresses.fork()
        other.failures = self.failures.fork()
        other.underway = self.underway.fork()
        other.running = self.running.fork()
        other.fates = self.fates.fork()
        other._by_load = self.by_load.fork()
        other.by_id = self.by_id.fork()
        other._members = self._members.fork()
        other._accounts = self._accounts.copy()
        other._usage = self._usage.copy()
        return other

    @property
    def by_load(self) -> Ordered:
        """The order is brought up to date when somebody wants it: most nodes that got a task got several by then."""
        if self._moved:
            moves = ((before, self._usage[node_id].live, node_id) for node_id, before in self._moved.items())
            self._by_load.renumber([move for move in moves if move[0] != move[1]])
            self._moved.clear()
        return self._by_load

    def usage(self, node_id: NodeId) -> Usage:
        return self._usage.get(node_id) or UNUSED

    def members(self, service_id: ServiceId, node_id: NodeId) -> int:
        """How many tasks of the service should run on the node."""
        return self._members.of(service_id).get(node_id, 0)

    def members_of(self, service_id: ServiceId) -> Mapping[str, int]:
        """How many tasks of the service should run on each node that has any."""
        return self._members.of(service_id)

    def charge(self, task_id: TaskId) -> Charge | None:
        """What is charged for the task."""
        return (self._accounts.get(task_id) or NOTHING_KNOWN).charge

    def settle(self, task_id: str, account: Account) -> None:
        """Let the task count for `account` in place of what it counted for before."""
        before = self._accounts.get(task_id) or NOTHING_KNOWN
        if before == account:
            return
        if account == NOTHING_KNOWN:
            self._accounts.pop(task_id, None)
        else:
            self._accounts[task_id] = account
        counts = (self._charge, self.addresses.add, self.failures.add, self.underway.add, self.running.add, self.fates.add)
        for count, old, new in zip(counts, before, account, strict=True):
            if old == new:
                continue
            if old:
                count(old, -1)  # type: ignore[operator]  # each counts what stands at its place in an account
            if new:
                count(new, 1)  # type: ignore[operator]

    def list_node(self, node_id: NodeId, *, is_there: bool, is_open: bool) -> None:
        """Let the node come up for tasks, or not; and have it among all nodes, or not."""
        if is_there:
            self.by_id.add(0, node_id)
        else:
            self.by_id.discard(0, node_id)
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
