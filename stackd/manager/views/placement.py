"""Why a task finds no node, node by node, and what would change that with the least effort.

Each reason names what is so on this node and one thing to do about it. What `stackd node update` can do is told as one command.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple

from stackd.api.control.why import NodeVerdictView
from stackd.base.sizes import binary_size
from stackd.engine.schedule.nodes import Demand, NodeInfo
from stackd.engine.schedule.objections import Comparison, compare_nodes
from stackd.engine.state.constraints import matches, parsed, value_of
from stackd.engine.state.model import Service, Task
from stackd.engine.state.values import Availability, NodeState
from stackd.engine.state.view import View
from stackd.manager.core.lookup import node_name
from stackd.manager.views.tasks import named
from stackd.spec.constraints import Attribute

NODES_COMPARED = 20
"""In larger clusters only `stackd why` compares the nodes: status is asked for all the time, and of many services."""

_FAR = 100
"""More effort than all that people can do about a node."""


class Reason(NamedTuple):
    """`options` are those of `stackd node update` that would help, `change` is what else would. Of `effort` less is better."""

    why: str
    effort: int = _FAR
    options: str = ""
    change: str = ""


class Verdict(NamedTuple):
    """What a node says to a task; it would take it if there are no reasons."""

    node: str
    reasons: tuple[Reason, ...]

    @property
    def effort(self) -> int:
        return sum(reason.effort for reason in self.reasons)

    @property
    def change(self) -> str:
        """Everything that has to be done for the node to take the task; "" if nobody can."""
        if any(reason.effort >= _FAR for reason in self.reasons):
            return ""
        options = " ".join(reason.options for reason in self.reasons if reason.options)
        command = f"`stackd node update {options} {self.node}`" if options else ""
        others = (reason.change for reason in self.reasons if reason.change)
        return " and ".join(filter(None, (command, *others)))


def verdicts_on(view: View, service: Service, task: Task | None = None) -> tuple[Verdict, ...]:
    """What each node says, the one that is nearest to taking the task first."""
    comparison = compare_nodes(view, service, task)
    found = [
        Verdict(node_name(view, each.info.id), tuple(_reasons(view, comparison, each.info, [one.code for one in each.filters])))
        for each in comparison.nodes
    ]
    return tuple(sorted(found, key=lambda verdict: (verdict.effort, verdict.node)))


def verdict_view(verdict: Verdict) -> NodeVerdictView:
    return NodeVerdictView(node=verdict.node, reasons=tuple(reason.why for reason in verdict.reasons), change=verdict.change)


def nearest_change(verdicts: Iterable[Verdict]) -> str:
    """What would get the task a node with the least effort; "" if there is nothing, or nothing to be done."""
    return next((verdict.change for verdict in verdicts), "")


def change_for(view: View, service: Service, task: Task) -> str:
    """The same where it is cheap to find out."""
    return nearest_change(verdicts_on(view, service, task)) if len(view.nodes) <= NODES_COMPARED else ""


def _reasons(view: View, comparison: Comparison, info: NodeInfo, codes: Iterable[str]) -> Iterator[Reason]:
    home = comparison.home
    if home is not None and info.id != home.copy.node_id:
        name, where = home.copy.name, home.copy.hostname or home.copy.node_id
        yield Reason(f"its volume {name} is on {where}", 8, change=f"do without its data: `stackd volume release {name}`")
    elif home is not None and home.other is not None:
        name, where = home.other.name, home.other.hostname or home.other.node_id
        yield Reason(f"its volume {name} is on {where}", 8, change=f"do without that: `stackd volume release {name}`")
    for code in codes:
        if code == "schedule.port_in_use":
            yield _port(view, comparison.demand, info)
        else:
            yield from _REASONS[code](comparison.demand, info)


def _availability(demand: Demand, info: NodeInfo) -> Iterator[Reason]:
    status, name = info.status, info.status.description.hostname or info.id
    if status.state is not NodeState.READY:
        told = status.trouble or status.message
        yield Reason(f"it is {status.state}{f': {told}' if told else ''}", 2, change=f"bring {name} back")
    if info.node.availability is not Availability.ACTIVE:
        word = "drained" if info.node.availability is Availability.DRAIN else "paused"
        yield Reason(f"it is {word}", 1, options="--availability active")


def _constraints(demand: Demand, info: NodeInfo) -> Iterator[Reason]:
    for text in demand.constraints:
        if matches((text,), info.node, info.status):
            continue
        if (constraint := parsed(text)) is None:
            yield Reason(f"{text} is no constraint", 6, change=f"change `{text}`")
            continue
        value = value_of(constraint, info.node, info.status)
        here = f"it has {value!r} there" if value else "it has nothing there"
        if constraint.attribute is not Attribute.NODE_LABEL:
            yield Reason(f"{text}: {here}", 6, change=f"change the constraint `{text}`")
        elif constraint.equal:
            label = shlex.quote(f"{constraint.label}={constraint.value}")
            yield Reason(f"{text}: {here}", 3, options=f"--label-add {label}")
        else:
            yield Reason(f"{text}: {here}", 3, options=f"--label-rm {shlex.quote(constraint.label)}")


def _resources(demand: Demand, info: NodeInfo) -> Iterator[Reason]:
    """Each kind that is short, with what is free."""
    whole = info.status.description.resources
    wanted, free = demand.reservations, info.available
    kinds: list[tuple[str, int, int, int, Callable[[int], str]]] = [
        ("CPUs", wanted.nano_cpus, free.nano_cpus, whole.nano_cpus, lambda amount: f"{amount / 1e9:g}"),
        ("memory", wanted.memory_bytes, free.memory_bytes, whole.memory_bytes, lambda amount: binary_size(amount) or "0"),
    ]
    offered = {one.kind: one.amount + len(one.names) for one in free.generic}
    there = {one.kind: one.amount + len(one.names) for one in whole.generic}
    kinds += [(one.kind, one.amount, offered.get(one.kind, 0), there.get(one.kind, 0), str) for one in wanted.generic]
    name = info.status.description.hostname or info.id
    for kind, asked, left, most, told in kinds:
        if asked <= left or not asked:
            continue
        left = max(0, left)
        why = f"it has {told(left)} of {told(most)} {kind} free, and {told(asked)} are asked for"
        change = f"reserve at most {told(left)} {kind}" if left else f"free {told(asked)} {kind} on {name}"
        if most < asked and not left:
            change = f"reserve no {kind}"
        yield Reason(why, 5, change=change)


def _port(view: View, demand: Demand, info: NodeInfo) -> Reason:
    """The ports that are taken, and who has them."""
    taken = sorted(demand.ports & info.used_ports)
    holders: dict[tuple[str, int], str] = {}
    for task in view.tasks_of_node(info.id):
        charge, owner = view.ledger.charge(task.id), view.services.get(task.service_id)
        if charge is not None and owner is not None:
            holders |= dict.fromkeys(charge.ports, named(view, owner.name, task))
    told = [f"{number}/{protocol} is taken by {holders.get((protocol, number), 'another task')}" for protocol, number in taken]
    ports = ", ".join(str(number) for _, number in taken)
    return Reason(" and ".join(told), 4, change=f"publish another port than {ports}")


Tell = Callable[[Demand, NodeInfo], Iterator[Reason]]


def _one(why: Callable[[Demand, NodeInfo], str], effort: int, change: str = "") -> Tell:
    def reason(demand: Demand, info: NodeInfo) -> Iterator[Reason]:
        name = info.status.description.hostname or info.id
        changed = change.format(node=name, executor=demand.executor, one_more=info.slots_of_service + 1)
        yield Reason(why(demand, info), effort, change=changed)

    return reason


def _platform(demand: Demand, info: NodeInfo) -> str:
    description = info.status.description
    here = "/".join(filter(None, (description.os, description.arch))) or "of an unknown platform"
    return f"it is {here}, and {'/'.join(filter(None, demand.platform))} is asked for"


_REASONS: Mapping[str, Tell] = {
    "schedule.not_ready": _availability,
    "schedule.resources": _resources,
    "schedule.constraints": _constraints,
    "schedule.executor": _one(
        lambda demand, info: "it has nothing to run tasks with", 7, "mend what `stackd doctor` names on {node}"
    ),
    "schedule.executor_missing": _one(
        lambda demand, info: f"it has no {demand.executor} executor", 7, "install what the executor {executor} needs on {node}"
    ),
    "schedule.plugin": _one(
        lambda demand, info: f"it lacks one of {', '.join(demand.plugins)}", 7, "install the plugin on {node}"
    ),
    "schedule.ports_map": _one(
        lambda demand, info: "it can publish a port only under the task's own number", 6, "publish each port as its target"
    ),
    "schedule.platform": _one(_platform, 9, "ask for the platform of {node}"),
    "schedule.max_per_node": _one(
        lambda demand, info: f"it has {info.slots_of_service} of them, and {demand.max_per_node} are allowed",
        4,
        "raise `max_replicas_per_node` to {one_more}",
    ),
    "schedule.volumes": _one(lambda demand, info: "it can't attach cluster volumes", _FAR),
    "schedule.files": _one(
        lambda demand, info: "its stackd is of an earlier version that mounts no files from git", 7, "upgrade stackd on {node}"
    ),
    "schedule.volume_stale": _one(
        lambda demand, info: "it has old data in a volume of the same name",
        6,
        "say which data counts: `stackd volume ls`, then `stackd volume release --to {node} NAME`",
    ),
}
"""By the filter that refuses a node; for ports it takes a look at who has them."""
