"""Builders of engine state for tests, and `ToyCluster`, which runs the real engine and store with simulated nodes.

Each node performs one operation per task and round. There are no threads, and the test controls the time.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from stackd import __version__
from stackd.base.ids import NodeId, ServiceId
from stackd.base.levels import FEATURE_LEVEL, OLDEST_LEVEL
from stackd.base.records import encode
from stackd.base.time import MILLISECOND, SECOND, Instant
from stackd.engine.admit.inputs import (
    ApplyStacks,
    DeployCommit,
    DeployRevision,
    FullPass,
    Input,
    RaiseLevel,
    RegisterNode,
    RemoveNode,
    Reply,
    ReportNode,
    ReportTasks,
    RestoreStacks,
    StageContent,
    UpdateNode,
    Wake,
)
from stackd.engine.slots.health import ServiceHealth, service_health
from stackd.engine.state.model import Node, Row, Service, SpecRow, Task
from stackd.engine.state.model.manifest import ServiceManifest, StackManifest
from stackd.engine.state.nodes.features import SPEC_FEATURES
from stackd.engine.state.status import Rollout, TaskStatus
from stackd.engine.state.store import Changes, Store, Transaction
from stackd.engine.state.task_state import Step, TaskState, fault_state, next_step
from stackd.engine.state.values import Availability, NodeCondition, NodeDescription, NodeState, Owner, Principal, PrincipalKind
from stackd.engine.state.view import View
from stackd.engine.step import Decision, step
from stackd.engine.upgrade.slices import conversion_slices
from stackd.spec.stack import (
    ContainerSpec,
    Placement,
    Resources,
    RestartCondition,
    RestartPolicy,
    ServiceMode,
    ServiceSettings,
    TaskSpec,
    UpdateConfig,
)
from stackd.spec.stack.digest import spec_digest
from tests.support.state_checks import check_state, check_transition

TEST_USER = Principal(kind=PrincipalKind.LOCAL_USER, name="somebody")
START = Instant(1_700_000_000 * SECOND)

NO_WAIT = RestartPolicy(delay_ns=0)
QUICK = UpdateConfig(monitor_ns=0)

BAD = "bad"
"""Image name whose tasks are rejected while preparing."""
CRASHING = "crashing"
"""Image name whose container fails to start."""
ENDING = "ending"
"""Image name whose container exits immediately with code 0."""
FLAPPING = "flapping"
"""Image name whose container starts and then fails."""


def a_spec(image: str = "v1", **fields: Any) -> TaskSpec:
    fields.setdefault("restart", NO_WAIT)
    return TaskSpec(container=ContainerSpec(image=image), **fields)


def settings(replicas: int = 1, **fields: Any) -> ServiceSettings:
    fields.setdefault("update", QUICK)
    fields.setdefault("rollback", QUICK)
    if fields.get("mode") in (ServiceMode.GLOBAL, ServiceMode.GLOBAL_JOB):
        replicas = 0
    return ServiceSettings(replicas=replicas, **fields)


def a_node(number: int, *, availability: Availability = Availability.ACTIVE, labels: dict[str, str] | None = None) -> Node:
    return Node(
        id=NodeId(f"node{number}"),
        created_at=START,
        availability=availability,
        labels=tuple(sorted((labels or {}).items())),
    )


def a_description(number: int, *, cpus: int = 8) -> NodeDescription:
    return NodeDescription(
        hostname=f"host{number}",
        os="linux",
        resources=Resources(nano_cpus=cpus * 10**9, memory_bytes=32 << 30),
        executors=("fake",),
        features=("ports-map", *SPEC_FEATURES.values()),
    )


class ToyCluster:
    """An in-memory cluster for orchestration engine tests. After each log entry it checks the invariants, and that reconciling
    again changes nothing.
    """

    def __init__(
        self, nodes: int = 1, *, seed: int = 1, checked: bool = True, cpus: int = 8, level: int = FEATURE_LEVEL
    ) -> None:
        assert level >= OLDEST_LEVEL, "no cluster runs below the level of the previous release"
        self.store = Store()
        self.now = START
        self.entropy = random.Random(seed)
        self.checked = checked
        self.broken: set[str] = set()  # images that currently fail to prepare
        self.wakeups: dict[ServiceId, Instant] = {}
        self.alive: set[NodeId] = set()
        self.entries = 0
        self.history: list[Changes] = []
        self.submit(FullPass())
        self.submit(RaiseLevel(level=level))
        for number in range(1, nodes + 1):
            self.join(number, cpus=cpus)

    @property
    def view(self) -> View:
        return self.store.view

    # Driving the engine.

    def submit(self, *inputs: Input) -> Reply:
        """Submit commands or reports to the orchestration engine, and apply its changes until no deferred work is left. Return
        the reply to the last one.
        """
        decision = self._decide(inputs)
        replies = decision.replies
        for _ in range(1000):
            if decision.rest is None:
                return replies[-1]
            decision = self._decide([decision.rest])
        raise AssertionError("the engine never finishes")

    def _decide(self, inputs: Sequence[Input]) -> Decision:
        decision = step(self.view, inputs, self.now, self.entropy)
        before = self.store.freeze().view if self.checked else None
        for at, service in decision.wakeups:
            assert at > self.now
            self.wakeups[service] = min(at, self.wakeups.get(service, at))
        if decision.transaction is not None:
            self.entries += 1
            self.history.append(self.store.apply(self.store.index + 1, encode(decision.transaction)))
        if before is not None:
            assert check_state(self.view) == []
            assert check_transition(before, self.view) == []
            if decision.rest is None:
                self._assert_idempotent()
        return decision

    def _assert_idempotent(self) -> None:
        """Assert that reconciling all services again changes nothing.

        The messages of pending tasks may be outdated, because they are refreshed only when scheduling could have improved.
        """
        again = step(self.view, [Wake(services=tuple(row.id for row in self.view.services.values()))], self.now, self.entropy)
        if again.transaction is not None:
            added = [row for row in again.transaction.puts if not self._only_message_differs(row)]
            assert (added, again.transaction.deletes) == ([], ())

    def _only_message_differs(self, row: object) -> bool:
        if isinstance(row, Rollout):
            before = self.view.rollouts.get(row.key)
            return before is not None and msgspec.structs.replace(before, message=row.message) == row
        return isinstance(row, TaskStatus) and row.state is TaskState.PENDING is self.view.status_of(row.id).state

    def round(self, after_ns: int = 100 * MILLISECOND) -> bool:
        """Simulate one round: advance the time, fire due timers, and let each live node do one operation per task. Return True
        if anything happened.
        """
        self.now = Instant(self.now + after_ns)
        before = self.store.index
        due = tuple(service for service, at in self.wakeups.items() if at <= self.now)
        for service in due:
            del self.wakeups[service]
        if due:
            self.submit(Wake(services=due, whole=False))
        for node_id in sorted(self.alive):
            reports = [report for task in self.view.tasks_of_node(node_id) if (report := self._operate(task)) is not None]
            if reports:
                self.submit(ReportTasks(node_id=node_id, statuses=tuple(reports)))
        return self.store.index != before or bool(due)

    def rounds(self, number: int, after_ns: int = 100 * MILLISECOND) -> None:
        for _ in range(number):
            self.round(after_ns)

    def until(self, predicate: Callable[[], bool], *, limit: int = 300) -> None:
        """Advance the simulated cluster until the predicate is true. Raises AssertionError after `limit` rounds."""
        for _ in range(limit):
            if predicate():
                return
            self.round()
        raise AssertionError(f"not reached in {limit} rounds: {self.describe()}")

    def settle(self, *, limit: int = 600) -> None:
        """Advance the simulated cluster until every service has converged."""
        self.until(lambda: all(self.health(row.name).converged for row in self.services()), limit=limit)

    def _operate(self, task: Task) -> TaskStatus | None:
        status = self.view.status_of(task.id)
        if status.state < TaskState.ASSIGNED:
            return None
        image = self._image(task)
        match next_step(status.state, task.desired):
            case Step.NOTHING | Step.HOLD_READY:
                return None
            case Step.ACCEPT:
                return self._report(status, TaskState.PREPARING, "preparing")
            case Step.PREPARE if image == BAD or image in self.broken:
                return self._fault(status, "no such image")
            case Step.PREPARE:
                return self._report(status, TaskState.READY, "prepared")
            case Step.START if image == CRASHING:
                return self._fault(self._report(status, TaskState.STARTING, "starting"), "can't be started")
            case Step.START:
                return self._report(status, TaskState.RUNNING, "started")
            case Step.WAIT if image == ENDING:
                return msgspec.structs.replace(self._report(status, TaskState.COMPLETE, "finished"), exit_code=0)
            case Step.WAIT if image == FLAPPING:
                return self._fault(status, "task: non-zero exit (1)")
            case Step.WAIT:
                return None
            case Step.STOP:
                return self._report(status, TaskState.SHUTDOWN, "shutdown")

    def _image(self, task: Task) -> str:
        row = self.view.specs.get(task.spec)
        return row.spec.container.image if row is not None else "unknown"

    @staticmethod
    def _report(status: TaskStatus, state: TaskState, message: str) -> TaskStatus:
        return msgspec.structs.replace(status, state=state, message=message, error="")

    @staticmethod
    def _fault(status: TaskStatus, error: str) -> TaskStatus:
        return msgspec.structs.replace(status, state=fault_state(status.state), error=error)

    def report(self, task: Task, state: TaskState, **fields: Any) -> None:
        """Submit a status report for the task from its node."""
        status = msgspec.structs.replace(self.view.status_of(task.id), state=state, **fields)
        self.submit(ReportTasks(node_id=task.node_id, statuses=(status,)))

    # Nodes.

    def join(self, number: int, *, cpus: int = 8, labels: dict[str, str] | None = None, address: str = "") -> NodeId:
        node = a_node(number, labels=labels)
        self.alive.add(node.id)
        self.submit(
            RegisterNode(
                id=node.id, description=a_description(number, cpus=cpus), node=node, address=address, version=__version__
            )
        )
        return node.id

    def crash(self, number: int) -> None:
        node_id = NodeId(f"node{number}")
        self.alive.discard(node_id)
        self.submit(ReportNode(id=node_id, state=NodeState.DOWN, message="heartbeat expired"))

    def new_leader(self) -> None:
        """Simulate a leader change: timers are lost, all services are reconciled, and the agents register again."""
        self.wakeups.clear()
        self.submit(FullPass())
        for node_id in sorted(self.alive):
            status = self.view.node_statuses.get(node_id)
            assert status is not None
            self.submit(RegisterNode(id=node_id, description=status.description))

    def report_condition(self, number: int, trouble: NodeCondition | None) -> None:
        """Report a failing condition from a node's agent, or its recovery if the condition is None."""
        node_id = NodeId(f"node{number}")
        (self.alive.add if trouble is None or not trouble.unattended else self.alive.discard)(node_id)
        self.submit(RegisterNode(id=node_id, description=a_description(number), trouble=trouble))

    def recover(self, number: int) -> None:
        self.join(number)

    def restore(self) -> None:
        """Simulate a new leader that restores the state from a snapshot."""
        self.store = Store.restore(b"".join(self.store.freeze().chunks()))
        self.convert()
        self.submit(FullPass())

    def convert(self) -> int:
        """Convert the records of earlier releases, as a new leader does first. Return the number of log entries."""
        first = self.entries
        for decision in conversion_slices(self.view, self.now, self.entropy):
            assert decision.faults == ()
            self.entries += 1
            self.history.append(self.store.apply(self.store.index + 1, encode(decision.transaction)))
        return self.entries - first

    def put(self, *rows: Row) -> None:
        """Write rows directly to the store, for settings that no command can change."""
        self.store.apply(self.store.index + 1, encode(Transaction(now=self.now, puts=rows)))

    def describe_node(self, number: int, **fields: Any) -> None:
        """Register a node again with the given description fields changed."""
        node_id = NodeId(f"node{number}")
        described = msgspec.structs.replace(a_description(number), **fields)
        self.submit(RegisterNode(id=node_id, description=described, node=a_node(number)))

    def shrink(self, number: int, *, cpus: int = 1) -> None:
        """Register a live node again with fewer CPUs."""
        node_id = NodeId(f"node{number}")
        if node_id in self.alive:
            self.submit(RegisterNode(id=node_id, description=a_description(number, cpus=cpus), node=a_node(number)))

    def remove_node(self, number: int) -> None:
        """Force-remove a node from the cluster. It may join again."""
        node_id = NodeId(f"node{number}")
        self.alive.discard(node_id)
        self.submit(RemoveNode(id=node_id, principal=TEST_USER, force=True))

    def drain(self, number: int, availability: Availability = Availability.DRAIN) -> None:
        self.submit(UpdateNode(id=NodeId(f"node{number}"), availability=availability, principal=TEST_USER))

    # Deploying.

    def deploy(self, *services: tuple[str, TaskSpec, ServiceSettings], **fields: Any) -> Reply:
        """Stage and deploy one stack of (name, spec, settings) tuples. `fields` are those of `deployment`."""
        return self.submit(self.deployment(*services, **fields))

    def deployment(
        self,
        *services: tuple[str, TaskSpec, ServiceSettings],
        stack: str = "shop",
        source: str = "",
        principal: Principal = TEST_USER,
        objects: dict[str, Any] | None = None,
        **fields: Any,
    ) -> DeployRevision:
        """Stage one stack of (name, spec, settings) tuples, and return the command that deploys it.

        `objects` holds further manifest fields: networks, configs, secrets and externals.
        """
        self.submit(StageContent(specs=tuple(SpecRow(digest=spec_digest(spec), spec=spec) for _, spec, _ in services)))
        manifest = StackManifest(
            name=stack,
            owner=Owner(source=source, file=f"{stack}.yaml"),
            services=tuple(
                ServiceManifest(name=name, spec=spec_digest(spec), settings=wanted) for name, spec, wanted in services
            ),
            **(objects or {}),
        )
        label = fields.pop("label", f"commit-{self.entries}")
        intent = DeployCommit if principal.kind is PrincipalKind.SOURCE else ApplyStacks
        if "back_from" in fields:
            intent = RestoreStacks
        return intent(label=label, source=source, stacks=(manifest,), principal=principal, **fields)

    def run(self, spec: TaskSpec | None = None, wanted: ServiceSettings | None = None, **fields: Any) -> None:
        """Deploy the service `shop_web`."""
        self.deploy(("web", spec or a_spec(), wanted or settings()), **fields)

    # Queries.

    def services(self) -> list[Service]:
        return sorted(self.view.services.values(), key=lambda row: row.name)

    def service(self, name: str = "shop_web") -> Service:
        service = self.view.service_named(name)
        assert service is not None
        return service

    def health(self, name: str = "shop_web") -> ServiceHealth:
        service = self.view.service_named(name)
        return service_health(self.view, service) if service else ServiceHealth("progressing", False, "gone")

    def tasks(self, name: str = "shop_web") -> list[Task]:
        """Return all tasks of the service, sorted by slot and age."""
        tasks = self.view.tasks_of_service(self.service(name).id)
        return sorted(tasks, key=lambda task: (task.slot, task.node_id if not task.slot else "", task.version))

    def live(self, name: str = "shop_web") -> list[Task]:
        return [task for task in self.tasks(name) if task.desired <= TaskState.COMPLETE]

    def running(self, name: str = "shop_web") -> list[Task]:
        return [task for task in self.tasks(name) if self.state(task) is TaskState.RUNNING]

    def state(self, task: Task) -> TaskState:
        return self.view.status_of(task.id).state

    def images(self, name: str = "shop_web") -> list[str]:
        """Return the images of the service's running tasks, in slot order."""
        return [self._image(task) for task in self.running(name)]

    def written_since(self, entry: int) -> set[type]:
        """Return the record types written since the given log entry number."""
        return {type(row) for changes in self.history[entry:] for row in changes.puts}

    def event_kinds(self) -> list[str]:
        """Return the kinds of all events, oldest first. A folded event appears as often as it occurred."""
        return [event.kind for event in self.view.events_after(0) for _ in range(event.count)]

    def describe(self) -> str:
        lines = [f"{row.name}: {self.health(row.name)}" for row in self.services() if not row.removing]
        lines += [
            f"  {task.slot or task.node_id} {self._image(task)} {task.desired.word} {self.state(task).word} "
            f"{self.view.status_of(task.id).error} gate={task.gate} rollout={task.rollout} replaces={task.replaces[:5]}"
            for row in self.view.services.values()
            for task in self.view.tasks_of_service(row.id)
        ]
        lines += [f"  {rollout}" for rollout in self.view.rollouts.values()]
        return "\n".join(lines)


def on(*constraints: str) -> Placement:
    return Placement(constraints=constraints)


def once() -> RestartPolicy:
    return RestartPolicy(condition=RestartCondition.NONE, delay_ns=0)
