"""Property tests that the scheduler's lazy node accounting gives the same placements as a full scan of all nodes."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence

import msgspec
import pytest
from hypothesis import given
from hypothesis import settings as options
from hypothesis import strategies as st

from stackd.base.ids import NodeId, ServiceId, SpecDigest, TaskId
from stackd.base.records import encode
from stackd.base.time import MINUTE, SECOND, Instant
from stackd.engine.schedule import scheduler
from stackd.engine.schedule.node_info import NodeInfo
from stackd.engine.schedule.node_set import FAILURE_WINDOW, NodeSet, replaces_in_place, shared_with_predecessor
from stackd.engine.schedule.spread import Candidate, candidate
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft, drafting
from stackd.engine.state.indexes.failures import failure_of
from stackd.engine.state.indexes.ledger import UNUSED, Charge, Usage, charge_of, is_schedulable
from stackd.engine.state.indexes.resources import NOTHING, minus, unreserved
from stackd.engine.state.indexes.task_counts import running_of, underway_of
from stackd.engine.state.model import Node, Row, Service, SpecRow, Task
from stackd.engine.state.status import NodeStatus, TaskStatus
from stackd.engine.state.store import Store, Transaction
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability, NodeDescription, NodeState, StartGate
from stackd.engine.state.view import View
from stackd.spec.stack import (
    GenericResource,
    Placement,
    Port,
    PublishMode,
    Resources,
    ServiceSettings,
    TaskSpec,
    UpdateConfig,
    UpdateOrder,
)
from stackd.spec.stack.digest import spec_digest
from tests.support.builders.engine import a_spec

pytestmark = pytest.mark.slow

NOW = Instant(1_700_000_000 * SECOND)
CORE = 10**9

SPECS: tuple[TaskSpec, ...] = (
    a_spec("plain"),
    a_spec("cpu", reservations=Resources(nano_cpus=CORE)),
    a_spec("gpu", reservations=Resources(generic=(GenericResource(kind="gpu", amount=1),))),
    a_spec("port", ports=(Port(target=80, published=80, mode=PublishMode.HOST),)),
    a_spec("one each", placement=Placement(max_per_node=1)),
    a_spec("racks", placement=Placement(spread=("node.labels.rack",), max_per_node=2)),
    a_spec("rack a", placement=Placement(constraints=("node.labels.rack == a",)), reservations=Resources(nano_cpus=CORE)),
)
DIGESTS = tuple(map(spec_digest, SPECS))


class FullScanNodeSet:
    """Reference implementation of `NodeSet` that counts all tasks and scans all nodes."""

    def __init__(self, draft: Draft) -> None:
        self._draft = draft
        self._charges: list[Charge] = []
        self._by_id: dict[NodeId, NodeInfo] = {}

    def _account(self, node: Node) -> NodeInfo:
        draft, used = self._draft, UNUSED
        for charge in self._charges:
            used = used.plus(charge) if charge.node_id == node.id else used
        reserved = used.reserved
        for task in draft.replacement_tasks():
            if task.node_id == node.id:
                reserved = minus(reserved, shared_with_predecessor(draft, task) or NOTHING)
        status = draft.node_statuses.get(node.id)
        assert status is not None
        available = unreserved(status.description.resources, reserved)
        return NodeInfo(node, status, available, set(used.ports), used.live, stopping=used.stopping)

    def start_group(self, service: Service, digest: SpecDigest) -> None:
        draft = self._draft
        charges = [charge_of(task, draft.statuses.get(task.id), draft.specs) for task in draft.tasks.values()]
        self._charges = [charge for charge in charges if charge is not None]
        self._by_id = {node.id: self._account(node) for node in draft.nodes.values() if draft.node_statuses.get(node.id)}
        members = Counter(charge.node_id for charge in self._charges if charge.live and charge.service_id == service.id)
        members.subtract(
            task.node_id for task in draft.transitioning_tasks(service.id) if replaces_in_place(draft, service, task)
        )
        failures = [failure_of(task, draft.statuses.get(task.id)) for task in draft.tasks.values()]
        recent = [one for one in failures if one is not None and one.spec == digest and one.at > draft.now - FAILURE_WINDOW]
        counts = Counter(one.node_id for one in recent)
        for info in self._by_id.values():
            info.tasks_of_service = info.slots_of_service = members[info.id]
            info.recent_failures = counts[info.id]

    def get(self, node_id: NodeId) -> NodeInfo | None:
        return self._by_id.get(node_id)

    def all(self) -> Sequence[NodeInfo]:
        return list(self._by_id.values())

    def ranked(self) -> Iterator[Candidate]:
        return iter(sorted(map(candidate, self._by_id.values())))


class RandomState:
    """Generator of random rows for a few nodes and services."""

    def __init__(self, chance: random.Random) -> None:
        self._chance = chance
        self._pick = chance.choice
        self.nodes = [NodeId(f"n{number}") for number in range(chance.randint(1, 9))]
        self.services = [self.service(number) for number in range(3)]
        self.tasks: list[Task] = []

    def service(self, number: int) -> Service:
        order = self._pick(list(UpdateOrder))
        return Service(
            id=ServiceId(f"s{number}"),
            stack="shop",
            name=f"shop_s{number}",
            spec=self._pick(DIGESTS),
            settings=ServiceSettings(replicas=3, update=UpdateConfig(order=order)),
            created_at=NOW,
            updated_at=NOW,
        )

    def node(self, node_id: NodeId) -> tuple[Node, NodeStatus]:
        pick = self._pick
        rack = pick(["a", "b", ""])
        gpus = (GenericResource(kind="gpu", amount=self._chance.randint(1, 3)),) if pick([True, False]) else ()
        description = NodeDescription(
            hostname=node_id,
            resources=Resources(nano_cpus=self._chance.randint(0, 6) * CORE, generic=gpus),
            executors=pick([("fake",)] * 5 + [()]),
            features=("ports-map",),
        )
        availability = pick([Availability.ACTIVE] * 4 + [Availability.DRAIN])
        state = pick([NodeState.READY] * 4 + [NodeState.DOWN])
        return (
            Node(id=node_id, created_at=NOW, availability=availability, labels=(("rack", rack),) if rack else ()),
            NodeStatus(id=node_id, state=state, at=NOW, description=description),
        )

    def task(self, key: str, *, waiting: bool) -> tuple[Task, TaskStatus]:
        pick = self._pick
        service = pick(self.services)
        digest = pick([service.spec, service.spec, pick(DIGESTS)])
        others = [other for other in self.tasks if other.service_id == service.id]
        before = pick(others) if others and pick([True, False]) else None
        gate = StartGate(not_before=NOW, after=before.id) if before is not None and pick([True, False]) else None
        placed = self._status(key, waiting=waiting)
        node_id = "" if placed.state < TaskState.ASSIGNED and pick([True, True, True, waiting]) else pick([*self.nodes, "gone"])
        task = Task(
            id=TaskId(key),
            service_id=service.id,
            slot=before.slot if before is not None else self._chance.randint(1, 6),
            node_id=NodeId(node_id),
            spec=digest,
            desired=TaskState.RUNNING if waiting else pick([TaskState.RUNNING] * 3 + [TaskState.READY, TaskState.SHUTDOWN]),
            created_at=Instant(NOW - self._chance.randint(0, 3)),
            replaces=before.id if before is not None and (gate is None or pick([True, False])) else TaskId(""),
            gate=gate,
            order=pick([None, None, *UpdateOrder]),
            generic=SPECS[DIGESTS.index(digest)].reservations.generic,
        )
        self.tasks.append(task)
        return task, placed

    def _status(self, key: str, *, waiting: bool) -> TaskStatus:
        if waiting:
            return TaskStatus(id=TaskId(key), state=TaskState.PENDING, at=NOW)
        states = [TaskState.RUNNING] * 5 + [TaskState.FAILED] * 4 + list(TaskState)
        at = Instant(NOW - self._pick([0, 1, 6]) * MINUTE)
        return TaskStatus(id=TaskId(key), state=self._pick(states), at=at)

    def rows(self) -> list[Row]:
        """Return the rows of a complete random state."""
        rows: list[Row] = [SpecRow(digest=digest, spec=spec) for digest, spec in zip(DIGESTS, SPECS, strict=True)]
        rows += self.services
        rows += [row for node_id in self.nodes for row in self.node(node_id)]
        return rows + [row for number in range(self._chance.randint(0, 40)) for row in self.task(f"t{number}", waiting=False)]

    def changes(self) -> list[tuple[Row, bool]]:
        """Return random writes of one decision, each with a flag that is True for a delete."""
        changed: list[tuple[Row, bool]] = []
        for task in self._chance.sample(self.tasks, min(len(self.tasks), self._chance.randint(0, 6))):
            row: Row = self._pick(
                [msgspec.structs.replace(task, desired=TaskState.SHUTDOWN), self._status(task.id, waiting=False)]
            )
            changed.append((row, self._pick([True, False, False, False])))
        nodes = self._chance.sample(self.nodes, min(len(self.nodes), self._chance.randint(0, 2)))
        changed += [(self._pick(self.node(node_id)), self._pick([True, False, False, False])) for node_id in nodes]
        changed += [(row, False) for row in self.node(NodeId("joined"))]
        return changed + [
            (row, False) for number in range(self._chance.randint(1, 12)) for row in self.task(f"w{number}", waiting=True)
        ]


def a_store(rows: Iterable[Row]) -> Store:
    store = Store()
    store.apply(1, encode(Transaction(now=NOW, puts=tuple(rows))))
    return store


def decide(store: Store, changes: Sequence[tuple[Row, bool]], accounts: Callable[[Draft], object]) -> Transaction | None:
    """Apply `changes` to a draft, run the scheduler with the given node accounting, and return the transaction."""
    with drafting(store.view, NOW, random.Random(1)) as draft, pytest.MonkeyPatch.context() as patch:
        for row, deleted in changes:
            if deleted:
                draft.delete(type(row), row.key)
            else:
                draft.put(row)
        dirty = Dirty()
        dirty.mark_all(draft)
        patch.setattr(scheduler, "NodeSet", accounts)
        scheduler.schedule_tasks(draft, dirty, lambda _, work: work())
        return draft.transaction()


@given(st.integers(0, 2**32))
@options(max_examples=150, deadline=None)
def test_scheduler_picks_the_same_nodes_whether_it_loads_them_lazily_or_scans_all(seed: int) -> None:
    drawn = RandomState(random.Random(seed))
    store, changes = a_store(drawn.rows()), drawn.changes()
    assert decide(store, changes, NodeSet) == decide(store, changes, FullScanNodeSet)


@given(st.integers(0, 2**32))
@options(max_examples=80, deadline=None)
def test_incrementally_tracked_resource_usage_matches_a_full_recount(seed: int) -> None:
    drawn = RandomState(random.Random(seed))
    store = a_store(drawn.rows())
    fork = store.fork()
    for index, (row, deleted) in enumerate(drawn.changes(), start=2):
        names = {Node: "nodes", NodeStatus: "node_statuses", Task: "tasks", TaskStatus: "statuses"}
        entry = Transaction(now=NOW, deletes=((names[type(row)], row.key),)) if deleted else Transaction(now=NOW, puts=(row,))
        store.apply(index, encode(entry))
        assert_counted(store.view)
    assert_counted(fork.view)
    assert_counted(Store.restore(b"".join(store.freeze().chunks())).view)


def assert_counted(view: View) -> None:
    tasks = [(task, view.statuses.get(task.id)) for task in view.tasks.values()]
    charges = [charge for task, status in tasks if (charge := charge_of(task, status, view.specs)) is not None]
    used: dict[NodeId, Usage] = {}
    for charge in charges:
        used[charge.node_id] = used.get(charge.node_id, UNUSED).plus(charge)
    opened = [node.id for node in view.nodes.values() if is_schedulable(node, view.node_statuses.get(node.id))]
    assert list(view.ledger.by_load) == sorted((used.get(node_id, UNUSED).live, node_id) for node_id in opened)
    underway, running = (Counter(of(task, status) for task, status in tasks) for of in (underway_of, running_of))
    for service in view.services.values():
        members = Counter(charge.node_id for charge in charges if charge.live and charge.service_id == service.id)
        assert view.ledger.live_tasks_by_node(service.id) == members
        assert view.ledger.underway.count(service.id) == underway[service.id]
        assert view.ledger.running.count(service.id) == running[service.id]
