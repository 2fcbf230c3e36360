"""Details for scheduling failure messages: the resources, ports or constraints that the rejected nodes lack.

The messages are stored with every pending task. They therefore give the requested amounts and the nodes' total capacity, which
are stable, rather than the currently free amounts.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence

from stackd.base.formatting import format_binary_size
from stackd.engine.schedule.node_info import NodeInfo, TaskRequirements
from stackd.engine.state.nodes.constraints import matches
from stackd.engine.state.values import Availability, NodeState
from stackd.spec.stack import Resources

RejectedNodes = Sequence[NodeInfo]

_KINDS_NAMED = 3


def describe_shortfall(code: str, requirements: TaskRequirements, rejected: RejectedNodes) -> str:
    """Describe what the nodes rejected by a filter lack, or return "" if the filter's own message is enough."""
    describe = _DESCRIBERS.get(code)
    return describe(requirements, rejected) if describe is not None else ""


def _states(requirements: TaskRequirements, rejected: RejectedNodes) -> str:
    """Summarize why nodes are unavailable, such as "2 down, 1 drained"."""
    words = Counter(map(_state, rejected))
    return ", ".join(f"{number} {word}" for word, number in sorted(words.items()))


def _state(info: NodeInfo) -> str:
    status = info.status
    if status.state is not NodeState.READY:
        details = status.trouble or (status.message if status.state is NodeState.DISCONNECTED else "")
        return f"{status.state} ({details})" if details else status.state.value
    return "drained" if info.node.availability is Availability.DRAIN else "paused"


def _resources(requirements: TaskRequirements, rejected: RejectedNodes) -> str:
    """Describe the requested amount of each insufficient resource, with the largest node's capacity if that is too small."""
    wanted = _amounts(requirements.reservations)
    free = [_amounts(info.available) for info in rejected]
    whole = [_amounts(info.status.description.resources) for info in rejected]
    details = []
    for kind, amount in wanted.items():
        if any(one.get(kind, 0) < amount for one in free):
            most = max(one.get(kind, 0) for one in whole)
            limit = f" (the largest node has {_format_amount(kind, most)})" if most < amount else ""
            details.append(f"{_format_amount(kind, amount)}{limit}")
    return f"the task reserves {' and '.join(details)}"


def _amounts(resources: Resources) -> dict[str, int]:
    """Return the amount of CPU, memory and each generic resource, by kind."""
    generic = {one.kind: one.amount + len(one.names) for one in resources.generic}
    return {kind: amount for kind, amount in _named(resources) if amount} | generic


def _named(resources: Resources) -> Iterable[tuple[str, int]]:
    return ("CPU", resources.nano_cpus), ("memory", resources.memory_bytes)


def _format_amount(kind: str, amount: int) -> str:
    match kind:
        case "CPU":
            return f"{amount / 1e9:g} CPU{'' if amount == 1e9 else 's'}"
        case "memory":
            return f"{format_binary_size(amount)} of memory" if amount else "no memory"
        case _:
            return f"{amount or 'no'} {kind}"


def _constraints(requirements: TaskRequirements, rejected: RejectedNodes) -> str:
    """List the placement constraints that the most nodes fail."""
    failed = Counter(
        text for info in rejected for text in requirements.constraints if not matches((text,), info.node, info.status)
    )
    return _format_list(text for text, _ in failed.most_common())


def _ports(requirements: TaskRequirements, rejected: RejectedNodes) -> str:
    taken = {port for info in rejected for port in requirements.ports & info.used_ports}
    by_own = all(requirements.ports & info.used_ports <= info.shared_ports & requirements.shared_ports for info in rejected)
    why = (
        "used by another task of the service on nodes that cannot share ports"
        if by_own
        else "which can be bound only once per node"
    )
    return f"{_format_list(f'{number}/{protocol}' for protocol, number in sorted(taken))}, {why}"


def _format_list(words: Iterable[str]) -> str:
    known = list(words)
    more = f" and {len(known) - _KINDS_NAMED} more" if len(known) > _KINDS_NAMED else ""
    return f"{', '.join(known[:_KINDS_NAMED])}{more}"


_DESCRIBERS: dict[str, Callable[[TaskRequirements, RejectedNodes], str]] = {
    "schedule.not_ready": _states,
    "schedule.resources": _resources,
    "schedule.executor_missing": lambda requirements, refused: requirements.executor,
    "schedule.plugin": lambda requirements, refused: _format_list(requirements.plugins),
    "schedule.constraints": _constraints,
    "schedule.platform": lambda requirements, refused: "/".join(filter(None, requirements.platform)),
    "schedule.port_in_use": _ports,
    "schedule.max_per_node": lambda requirements, refused: f"at most {requirements.max_per_node} per node",
}
