"""Explains for each node why it cannot run a pending task, and finds the easiest fix.

Each reason states one fact about the node and one remedy. Remedies that use `stackd node update` are combined into one command.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple

from stackd.api.control.why import NodeVerdictView
from stackd.api.views.problems import Remedies
from stackd.base.formatting import format_binary_size
from stackd.base.versions import describe_outdated, upgrade_hint
from stackd.engine.schedule.container_affinity import way_without_container
from stackd.engine.schedule.filter_report import FilterReport, build_filter_report
from stackd.engine.schedule.node_info import NodeInfo, TaskRequirements
from stackd.engine.schedule.volume_affinity import ways_to_leave
from stackd.engine.schedule.writer_gate import VOLUME_SHARED
from stackd.engine.state.model import Service, Task
from stackd.engine.state.nodes.constraints import matches, parsed, value_of
from stackd.engine.state.nodes.versions import is_outdated
from stackd.engine.state.services.task_waits import EXCUSED, MIRROR_UNAVAILABLE, VOLUME_MISSING, WRITER_LOST
from stackd.engine.state.values import Availability, NodeState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument
from stackd.engine.state.volumes.outside_data import describe_folders
from stackd.engine.state.volumes.replica_containers import awaited_container
from stackd.engine.state.volumes.task_data import describe_data
from stackd.manager.core.lookup import node_name
from stackd.manager.views.services.tasks import task_name
from stackd.spec.syntax.constraints import Attribute

NODES_COMPARED = 20
"""Largest cluster for which `stackd status` checks every node against a pending task to suggest a fix. Status is requested
often and covers many services, so in larger clusters only `stackd why` does that.
"""

_IMPOSSIBLE = 100
"""Effort score of a scheduling obstacle that the user cannot remove. Fixes with lower scores are suggested first."""


class Obstacle(NamedTuple):
    """One reason why a node cannot run a task. `options` are `stackd node update` options that remove it, and `change` is any
    other remedy.

    A lower `effort` means an easier fix.
    """

    why: str
    effort: int = _IMPOSSIBLE
    options: str = ""
    change: str = ""


class PlacementVerdict(NamedTuple):
    """The reasons why one node cannot run a task. A node without reasons can run it."""

    node: str
    reasons: tuple[Obstacle, ...]

    @property
    def effort(self) -> int:
        return sum(reason.effort for reason in self.reasons)

    @property
    def change(self) -> str:
        """Return the instructions that tell the user how to make this node eligible for the pending task, or "" if that is
        impossible.
        """
        if any(reason.effort >= _IMPOSSIBLE for reason in self.reasons):
            return ""
        options = " ".join(reason.options for reason in self.reasons if reason.options)
        command = f"`stackd node update {options} {self.node}`" if options else ""
        others = (reason.change for reason in self.reasons if reason.change)
        return " and ".join(filter(None, (command, *others)))


def verdicts_on(view: View, service: Service, task: Task | None = None) -> tuple[PlacementVerdict, ...]:
    """Return, for each node, the reasons why the scheduler cannot place the service's task there. The node that is easiest to
    make eligible comes first.
    """
    comparison = build_filter_report(view, service, task)
    awaited = None if task is None else awaited_container(view, service, task)
    found = []
    for each in comparison.nodes:
        reasons = list(_reasons(view, comparison, each.info, [one.code for one in each.filters]))
        if awaited is not None and awaited.container.node_id != each.info.id:
            why = f"the container with {describe_folders(awaited.folders)} is on another node"
            reasons.insert(0, Obstacle(why, 8, change=way_without_container(view, awaited)))
        found.append(PlacementVerdict(node_name(view, each.info.id), tuple(reasons)))
    return tuple(sorted(found, key=lambda verdict: (verdict.effort, verdict.node)))


def verdict_view(verdict: PlacementVerdict) -> NodeVerdictView:
    return NodeVerdictView(node=verdict.node, reasons=tuple(reason.why for reason in verdict.reasons), change=verdict.change)


def easiest_fix(verdicts: Iterable[PlacementVerdict]) -> str:
    """Return the instructions that make the first node in `verdicts`, which are sorted by effort, eligible for a pending task.
    Return "" if no fix is possible or needed.
    """
    return next((verdict.change for verdict in verdicts), "")


def change_for(view: View, service: Service, task: Task) -> str:
    """Return the easiest change with which a user can get a pending task scheduled, or "" if the cluster is too large to check
    every node cheaply.
    """
    return easiest_fix(verdicts_on(view, service, task)) if len(view.nodes) <= NODES_COMPARED else ""


def _reasons(view: View, comparison: FilterReport, info: NodeInfo, codes: Iterable[str]) -> Iterator[Obstacle]:
    affinity = comparison.home
    if affinity is not None and (copy := affinity.copy if info.id != affinity.copy.node_id else affinity.other) is not None:
        ways = ", or ".join(ways_to_leave(view, copy, node_argument(view, info.id)))
        why = f"the task's {describe_data(copy)} is on {copy.hostname or copy.node_id}"
        yield Obstacle(why, 8 if ways else _IMPOSSIBLE, change=ways)
    for code in codes:
        if code == "schedule.port_in_use":
            yield _port(view, comparison.demand, info)
        else:
            yield from _REASONS[code](comparison.demand, info)


def _availability(demand: TaskRequirements, info: NodeInfo) -> Iterator[Obstacle]:
    status, name = info.status, info.status.description.hostname or info.id
    if status.has_left and status.state is not NodeState.READY:
        yield Obstacle("the node has left the cluster")
    elif is_outdated(status):
        yield Obstacle(describe_outdated("the node", status.version), 7, change=upgrade_hint(name))
    elif status.state is not NodeState.READY:
        text = status.trouble or status.message
        yield Obstacle(f"the node is {status.state}{f': {text}' if text else ''}", 2, change=f"bring {name} back")
    if info.node.availability is not Availability.ACTIVE:
        word = "drained" if info.node.availability is Availability.DRAIN else "paused"
        yield Obstacle(f"the node is {word}", 1, options="--availability active")


def _constraints(demand: TaskRequirements, info: NodeInfo) -> Iterator[Obstacle]:
    for text in demand.constraints:
        if matches((text,), info.node, info.status):
            continue
        if (constraint := parsed(text)) is None:
            yield Obstacle(f"{text} is not a valid constraint", 6, change=f"change `{text}`")
            continue
        value = value_of(constraint, info.node, info.status)
        here = f"the node has {str(value)!r}" if value else "not set on the node"
        if constraint.attribute is not Attribute.NODE_LABEL:
            yield Obstacle(f"{text}: {here}", 6, change=f"change the constraint `{text}`")
        elif constraint.equal:
            label = shlex.quote(f"{constraint.label}={constraint.value}")
            yield Obstacle(f"{text}: {here}", 3, options=f"--label-add {label}")
        else:
            yield Obstacle(f"{text}: {here}", 3, options=f"--label-rm {shlex.quote(constraint.label)}")


def _resources(demand: TaskRequirements, info: NodeInfo) -> Iterator[Obstacle]:
    """Yield a reason for each resource (CPU, memory or generic) of which the node has less free than the task reserves."""
    whole = info.status.description.resources
    wanted, free = demand.reservations, info.available
    kinds: list[tuple[str, int, int, int, Callable[[int], str]]] = [
        ("CPUs", wanted.nano_cpus, free.nano_cpus, whole.nano_cpus, lambda amount: f"{amount / 1e9:g}"),
        (
            "memory",
            wanted.memory_bytes,
            free.memory_bytes,
            whole.memory_bytes,
            lambda amount: format_binary_size(amount) or "0",
        ),
    ]
    offered = {one.kind: one.amount + len(one.names) for one in free.generic}
    there = {one.kind: one.amount + len(one.names) for one in whole.generic}
    kinds += [(one.kind, one.amount, offered.get(one.kind, 0), there.get(one.kind, 0), str) for one in wanted.generic]
    name = info.status.description.hostname or info.id
    for kind, requested, left, most, text in kinds:
        if requested <= left or not requested:
            continue
        left = max(0, left)
        why = f"the node has {text(left)} of {text(most)} {kind} free, and the task reserves {text(requested)}"
        change = f"reserve at most {text(left)} {kind}" if left else f"free {text(requested)} {kind} on {name}"
        if most < requested and not left:
            change = f"reserve no {kind}"
        yield Obstacle(why, 5, change=change)


def _port(view: View, demand: TaskRequirements, info: NodeInfo) -> Obstacle:
    """Explain that a node cannot run a task because its host ports are taken, naming each port and the task that uses it."""
    taken = sorted(demand.ports & info.used_ports)
    holders: dict[tuple[str, int], str] = {}
    for task in view.tasks_of_node(info.id):
        charge, owner = view.ledger.charge(task.id), view.services.get(task.service_id)
        if charge is not None and owner is not None:
            holders |= dict.fromkeys(charge.ports, task_name(view, owner.name, task))
    text = [f"{number}/{protocol} is taken by {holders.get((protocol, number), 'another task')}" for protocol, number in taken]
    ports = ", ".join(str(number) for _, number in taken)
    return Obstacle(" and ".join(text), 4, change=f"publish a port other than {ports}")


Explain = Callable[[TaskRequirements, NodeInfo], Iterator[Obstacle]]


def _single_reason(why: Callable[[TaskRequirements, NodeInfo], str], effort: int, change: str = "") -> Explain:
    def reason(demand: TaskRequirements, info: NodeInfo) -> Iterator[Obstacle]:
        name = info.status.description.hostname or info.id
        changed = change.format(node=name, executor=demand.executor, one_more=info.slots_of_service + 1)
        yield Obstacle(why(demand, info), effort, change=changed)

    return reason


def _platform(demand: TaskRequirements, info: NodeInfo) -> str:
    description = info.status.description
    here = "/".join(filter(None, (description.os, description.arch))) or "of an unknown platform"
    return f"the node is {here}, and the task requires {'/'.join(filter(None, demand.platform))}"


_REASONS: Mapping[str, Explain] = {
    "schedule.not_ready": _availability,
    "schedule.resources": _resources,
    "schedule.constraints": _constraints,
    "schedule.executor": _single_reason(
        lambda demand, info: "the node has no working executor", 7, "fix the problems that `stackd doctor` reports on {node}"
    ),
    "schedule.executor_missing": _single_reason(
        lambda demand, info: f"the node has no {demand.executor} executor",
        7,
        "install what the executor {executor} needs on {node}",
    ),
    "schedule.plugin": _single_reason(
        lambda demand, info: f"the node lacks one of the plugins {', '.join(demand.plugins)}", 7, "install the plugin on {node}"
    ),
    "schedule.ports_map": _single_reason(
        lambda demand, info: "the node cannot map a published port to a different target port",
        6,
        "use the same number for the published and target port",
    ),
    "schedule.platform": _single_reason(_platform, 9, "use the platform of {node}"),
    "schedule.max_per_node": _single_reason(
        lambda demand, info: (
            f"the node runs {info.slots_of_service} of the service's tasks, and the limit is {demand.max_per_node}"
        ),
        4,
        "raise `max_replicas_per_node` to {one_more}",
    ),
    "schedule.volumes": _single_reason(lambda demand, info: "the node cannot attach cluster volumes", _IMPOSSIBLE),
    "schedule.outdated": _single_reason(
        lambda demand, info: "the node's stackd is too old for the service's settings", 7, "upgrade stackd on {node}"
    ),
    "schedule.volume_stale": _single_reason(
        lambda demand, info: "the node has outdated data in a volume of the same name",
        6,
        "choose the data to keep: run `stackd volume ls`, then `stackd volume abandon --to {node} NAME`",
    ),
}
"""Explanation for each scheduler filter code. Port conflicts are handled separately, because they need the cluster state."""


_NEXT_FOR_NO_NODE: dict[str, Remedies] = {
    "schedule.constraints": ("change the constraints", "label a node with `stackd node update --label-add KEY=VALUE NODE`"),
    "schedule.resources": ("lower the service's resource reservations", "add a node"),
    "schedule.max_per_node": ("raise `max_replicas_per_node`", "add a node"),
    "schedule.port_in_use": ("publish another port", "add a node"),
    "schedule.network_owner": ("get that service running", "move it with `stackd service update --force SERVICE`"),
    "schedule.volume_stale": ("choose the data to keep: run `stackd volume ls`, then `stackd volume abandon --to NODE NAME`",),
}
"""Generic fix for an unschedulable task, by reason code. Used when nodes are not compared individually."""

_INSTEAD = {"schedule.constraints": "change the constraints", "schedule.volume_elsewhere": "", "schedule.volume_stale": ""}
"""Alternative fix for an unschedulable task, by reason code. For other codes the alternative is to add a node."""


def advice_on_placement(view: View, service: Service, task: Task) -> Remedies:
    """Return the changes that give a pending task a node, the easiest first."""
    code = view.status_of(task.id).reason
    if not code or code in (*EXCUSED, MIRROR_UNAVAILABLE, VOLUME_MISSING, VOLUME_SHARED, WRITER_LOST):
        return ()  # no other node would help, and the reason or the missing node's problem has the commands
    if change := change_for(view, service, task):
        return (change, _INSTEAD.get(code, "add a node"))
    return _NEXT_FOR_NO_NODE.get(code, (f"run `stackd why {service.name}` to compare the nodes",))
