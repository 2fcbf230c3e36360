"""Benchmark of the decision engine's CPU cost, without disk, network or agents: `make bench NAME=engine`.

Tasks of new services are created, given addresses, scheduled and stored, one log entry at a time, as in the writer loop:
`step`, encode, decode, `apply`. Figures are CPU seconds of this process. Where available, SwarmKit's figure for the same nodes
and tasks is printed too (its scheduler benchmark on two cores of an idle server, the mean of two runs). SwarmKit's figure
covers only the assignment of existing tasks; stackd's also covers their creation.

The benchmark then measures a running cluster: status reports for all tasks of a large service, node by node; replacing failed
tasks one at a time, in small and large clusters; and the same for small and large jobs and global services. It also measures
`status` for a service with 100,000 replicas that no node can run, or that exceed the addresses of their network.

`--full` adds the largest cases, which take several minutes.
"""

from __future__ import annotations

import gc
import random
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass

from benchmarks.support.figures import figure
from stackd.base.ids import NodeId
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.records import encode
from stackd.base.time import SECOND, Instant
from stackd.engine.admit.inputs import ApplyStacks, FullPass, Input, RaiseLevel, ReportTasks, StageContent
from stackd.engine.state.model import Node, SpecRow, Task
from stackd.engine.state.model.manifest import ServiceManifest, StackManifest
from stackd.engine.state.status import NodeStatus, TaskStatus
from stackd.engine.state.store import Store, Transaction
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import NodeDescription, NodeState, Owner, Principal, PrincipalKind
from stackd.engine.step import step
from stackd.manager.deploy.plan import PlanOptions, make_plan
from stackd.manager.deploy.staging import PreparedStacks, prepare
from stackd.manager.views import status_view
from stackd.security.keys import RootKey
from stackd.spec.stack import (
    ContainerSpec,
    NetworkAttachment,
    NetworkSpec,
    Placement,
    Pool,
    Resources,
    RestartPolicy,
    ServiceMode,
    ServiceSettings,
    TaskSpec,
)
from stackd.spec.stack.digest import spec_digest
from tests.support.simulator.stacks import a_service, a_stack

NOW = Instant(1_700_000_000 * SECOND)
PRINCIPAL = Principal(kind=PrincipalKind.LOCAL_USER, name="bench")
NETWORK = NetworkSpec(name="bench_default", pools=(Pool(subnet="10.0.0.0/12"),))
SMALL_NETWORK = NetworkSpec(name="bench_default", pools=(Pool(subnet="10.0.0.0/20"),))
"""A network with a subnet of the default size."""

PER_REVISION = 1_000
"""Maximum number of services that the benchmark deploys in one revision (one deployment)."""

REPORTS = 200
"""Number of task status reports over which the CPU cost of handling one report is averaged."""


@dataclass(frozen=True)
class Case:
    """A scheduling benchmark case. `swarm` is SwarmKit's CPU seconds for the same case, or 0 if it was not measured."""

    name: str
    nodes: int
    tasks: int
    services: int
    swarm: float = 0.0
    constrained: bool = False
    networked: bool = False


CASES = (
    Case("one_off_1k_nodes_1k_tasks", 1_000, 1_000, 1_000, 0.43),
    Case("grouped_1k_nodes_1k_tasks", 1_000, 1_000, 1, 0.114),
    Case("grouped_1k_nodes_10k_tasks", 1_000, 10_000, 1, 1.27),
    Case("100_services_1k_nodes_10k_tasks", 1_000, 10_000, 100, 1.42),
    Case("constrained_1k_nodes_10k_tasks", 1_000, 10_000, 100, constrained=True),
    Case("networked_1k_nodes_10k_tasks", 1_000, 10_000, 100, networked=True),
)
FULL = (
    Case("100_services_1k_nodes_100k_tasks", 1_000, 100_000, 100, 17.7),
    Case("100_services_10k_nodes_100k_tasks", 10_000, 100_000, 100, 19.35),
)


class EngineHarness:
    """The orchestration engine and its state store, set up for benchmarks. `longest` is the CPU time of the slowest engine
    step, in seconds.
    """

    def __init__(self, nodes: int) -> None:
        self.store = Store()
        self.longest = 0.0
        self._entropy = random.Random(1)
        self.decide([FullPass()])
        self.decide([RaiseLevel(level=FEATURE_LEVEL)])
        for begin in range(0, nodes, 500):
            rows = [row for number in range(begin, min(nodes, begin + 500)) for row in _node(number)]
            self._apply(Transaction(now=NOW, puts=tuple(rows)))

    def decide(self, inputs: Sequence[Input]) -> None:
        """Run the orchestration engine and apply its transactions to the store until no deferred work remains."""
        while inputs:
            begin = time.process_time()
            decision = step(self.store.view, inputs, NOW, self._entropy)
            self.longest = max(self.longest, time.process_time() - begin)
            if decision.transaction is not None:
                self._apply(decision.transaction)
            inputs = (decision.rest,) if decision.rest is not None else ()

    def report(self, tasks: Sequence[Task], state: TaskState) -> None:
        """Submit one node's status report that the given tasks are in `state`."""
        if tasks:
            statuses = tuple(TaskStatus(id=task.id, state=state, at=NOW, running_at=NOW, error="bench") for task in tasks)
            self.decide([ReportTasks(node_id=tasks[0].node_id, statuses=statuses)])

    def _apply(self, transaction: Transaction) -> None:
        self.store.apply(self.store.index + 1, encode(transaction))


def _node(number: int) -> tuple[Node, NodeStatus]:
    node_id = NodeId(f"node{number:06d}")
    description = NodeDescription(
        hostname=f"host{number}",
        os="linux",
        arch="amd64",
        resources=Resources(nano_cpus=64 * 10**9, memory_bytes=256 << 30),
        executors=("docker",),
        features=("ports-map",),
    )
    labels = (("disk", "ssd" if number % 3 == 0 else "hdd"),)
    return (
        Node(id=node_id, created_at=NOW, labels=labels),
        NodeStatus(id=node_id, state=NodeState.READY, at=NOW, description=description),
    )


def _spec(case: Case, number: int) -> TaskSpec:
    constraints = ("node.labels.disk == ssd",) if case.constrained else ()
    return TaskSpec(
        container=ContainerSpec(image=f"app{number}"),
        restart=RestartPolicy(delay_ns=0),
        reservations=Resources(nano_cpus=10**8),
        placement=Placement(constraints=constraints),
        networks=(NetworkAttachment(network=NETWORK.name),) if case.networked else (),
    )


def deploy(bench: EngineHarness, case: Case, settings: ServiceSettings | None = None) -> None:
    """Deploy the services of a benchmark case, at most PER_REVISION in each revision."""
    for begin in range(0, case.services, PER_REVISION):
        numbers = range(begin, min(case.services, begin + PER_REVISION))
        specs = [_spec(case, number) for number in numbers]
        bench.decide([StageContent(specs=tuple(SpecRow(digest=spec_digest(spec), spec=spec) for spec in specs))])
        settings = settings or ServiceSettings(replicas=case.tasks // case.services)
        manifest = StackManifest(
            name=f"bench{begin}",
            owner=Owner(),
            services=tuple(
                ServiceManifest(name=f"s{number}", spec=spec_digest(spec), settings=settings)
                for number, spec in zip(numbers, specs, strict=True)
            ),
            networks=(NETWORK,) if case.networked else (),
        )
        bench.decide([ApplyStacks(label="bench", stacks=(manifest,), principal=PRINCIPAL)])


def measure(case: Case) -> None:
    bench = EngineHarness(case.nodes)
    begin = time.process_time()
    deploy(bench, case)
    seconds = time.process_time() - begin
    placed = sum(bench.store.view.ledger.usage(node.id).live for node in bench.store.view.nodes.values())
    assert placed == case.tasks, f"only {placed} of {case.tasks} tasks were scheduled"
    more = {"swarm": case.swarm, "ratio": seconds / case.swarm} if case.swarm else {}
    figure(case.name, seconds, "cpu_s", per_task_us=seconds / case.tasks * 1e6, **more)


def measure_reports(case: Case) -> None:
    """Measure the status reports that follow a large deployment: each node in turn reports all its tasks as running."""
    bench = EngineHarness(case.nodes)
    deploy(bench, case)
    reports = [tuple(bench.store.view.tasks_of_node(node.id)) for node in bench.store.view.nodes.values()]
    begin = time.process_time()
    for tasks in filter(None, reports):
        bench.report(tasks, TaskState.RUNNING)
    seconds = time.process_time() - begin
    figure(case.name, seconds, "cpu_s", per_task_us=seconds / case.tasks * 1e6)


def measure_failures(nodes: int) -> None:
    """Measure the replacement of single failed tasks. The cost should not depend on the size of the cluster."""
    bench = EngineHarness(nodes)
    deploy(bench, Case("", nodes, tasks=2_000, services=20))
    tasks = [task for number, task in enumerate(bench.store.view.tasks.values()) if number < REPORTS]
    begin = time.process_time()
    for task in tasks:
        bench.report([task], TaskState.FAILED)
    figure(f"one_failed_task_replaced_on_{nodes}_nodes", (time.process_time() - begin) / len(tasks) * 1000, "cpu_ms")


def measure_modes(slots: int) -> None:
    """Measure one completion in a job with `slots` replicas, and one task replacement in a global service on `slots` nodes.

    The cost should not depend on the size of the service.
    """
    job = ServiceSettings(mode=ServiceMode.REPLICATED_JOB, replicas=slots)
    figure(f"one_of_{slots}_runs_completes", _cost_of_reports(job, 10, TaskState.COMPLETE), "cpu_ms")
    global_settings = ServiceSettings(mode=ServiceMode.GLOBAL, replicas=0)
    figure(f"one_of_{slots}_global_tasks_replaced", _cost_of_reports(global_settings, slots, TaskState.FAILED), "cpu_ms")


def _cost_of_reports(settings: ServiceSettings, nodes: int, state: TaskState) -> float:
    """Return the mean CPU milliseconds needed to process one task status report of a running service."""
    bench = EngineHarness(nodes)
    deploy(bench, Case("", nodes, tasks=0, services=1), settings)
    for node in bench.store.view.nodes.values():
        bench.report(bench.store.view.tasks_of_node(node.id), TaskState.RUNNING)
    tasks = [task for number, task in enumerate(bench.store.view.tasks.values()) if number < REPORTS]
    begin = time.process_time()
    for task in tasks:
        bench.report([task], state)
    return (time.process_time() - begin) / len(tasks) * 1000


def measure_unplaceable(replicas: int) -> None:
    """Measure `status` for a service whose replicas cannot run, because no node matches or the network has no free addresses.

    `step_ms` is the duration of the slowest engine step, during which other requests would wait.
    """
    for name, label in (("unplaceable", "none"), ("addressless", "ssd")):
        bench = EngineHarness(3)
        spec = TaskSpec(
            container=ContainerSpec(image="app"),
            placement=Placement(constraints=(f"node.labels.disk == {label}",)),
            networks=(NetworkAttachment(network=SMALL_NETWORK.name),),
        )
        bench.decide([StageContent(specs=(SpecRow(digest=spec_digest(spec), spec=spec),))])
        service = ServiceManifest(name="web", spec=spec_digest(spec), settings=ServiceSettings(replicas=replicas))
        stack = StackManifest(name="bench", owner=Owner(), services=(service,), networks=(SMALL_NETWORK,))
        bench.decide([ApplyStacks(label="bench", stacks=(stack,), principal=PRINCIPAL)])
        gc.collect()  # the deployment's garbage would otherwise be collected during one call or the other
        begin = time.process_time()
        status = status_view(bench.store.view, leader="", version="", looks={})
        seconds = time.process_time() - begin
        assert status.health == "degraded", status
        figure(f"status_ms_with_{replicas // 1000}k_{name}_tasks", seconds * 1000, "cpu_ms", step_ms=bench.longest * 1000)


def measure_apply(replicas: int) -> None:
    """Measure the leader's CPU time for `stackd apply` of one changed image, until the change is stored.

    The baseline is the same deployment with a full simulation of the rollout, which older clients still request.
    """
    bench = EngineHarness(10)
    key = RootKey(bytes(32))

    def command(image: str) -> tuple[PreparedStacks, ApplyStacks]:
        prepared = prepare([(a_stack("bench", a_service(image=image, replicas=replicas)), Owner())], key)
        return prepared, ApplyStacks(label=image, stacks=prepared.manifests, principal=PRINCIPAL)

    def time_plan(image: str, *, brief: bool) -> float:
        prepared, deployment = command(image)
        store, begin = bench.store, time.process_time()
        make_plan(store.freeze().view, store.fork(), prepared, deployment, asked=PlanOptions(brief=brief))
        return time.process_time() - begin

    prepared, deployment = command("img:v1")
    bench.decide([StageContent(specs=prepared.specs), deployment])
    for node in bench.store.view.nodes.values():
        bench.report(bench.store.view.tasks_of_node(node.id), TaskState.RUNNING)
    whole, brief = time_plan("img:v2", brief=False), time_plan("img:v2", brief=True)
    prepared, deployment = command("img:v2")
    begin = time.process_time()
    bench.decide([StageContent(specs=prepared.specs), deployment])
    stored = time.process_time() - begin
    ratio = (brief + stored) / (whole + stored)
    figure(
        f"deploy_{replicas}_replicas_leader_cpu_ratio",
        ratio,
        "",
        cpu_ms=(brief + stored) * 1000,
        earlier_ms=(whole + stored) * 1000,
    )


def main(arguments: list[str]) -> int:
    """Run the engine benchmark. `--full` includes the largest cases."""
    for case in (*CASES, *FULL) if "--full" in arguments else CASES:
        measure(case)
    measure_reports(Case("reports_1k_nodes_10k_tasks", 1_000, 10_000, 1))
    for nodes in (10, 1_000, 5_000):
        measure_failures(nodes)
    for slots in (10, 1_000):
        measure_modes(slots)
    measure_unplaceable(100_000)
    measure_apply(500)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
