"""Details for scheduling failure messages: the resources, ports or constraints that the rejected nodes lack.

The messages are stored with every pending task. They therefore give the requested amounts and the nodes' total capacity, which
are stable, rather than the currently free amounts.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence

from stackd.base.sizes import format_binary_size
from stackd.engine.schedule.nodes import Demand, NodeInfo
from stackd.engine.state.constraints import matches
from stackd.engine.state.values import Availability, NodeState
from stackd.spec.stack import Resources

Refused = Sequence[NodeInfo]

_KINDS_NAMED = 3


def shortfall(code: str, demand: Demand, refused: Refused) -> str:
    """Describe what the nodes rejected by a filter lack, or return "" if the filter's own message is enough."""
    tell = _TOLD.get(code)
    return tell(demand, refused) if tell is not None else ""


def _states(demand: Demand, refused: Refused) -> str:
    """Summarize why nodes are unavailable, such as "2 down, 1 drained"."""
    words = Counter(map(_state, refused))
    return ", ".join(f"{number} {word}" for word, number in sorted(words.items()))


def _state(info: NodeInfo) -> str:
    status = info.status
    if status.state is not NodeState.READY:
        told = status.trouble or (status.message if status.state is NodeState.DISCONNECTED else "")
        return f"{status.state} ({told})" if told else status.state.value
    return "drained" if info.node.availability is Availability.DRAIN else "paused"


def _resources(demand: Demand, refused: Refused) -> str:
    """Describe the requested amount of each insufficient resource, with the largest node's capacity if that is too small."""
    wanted = _amounts(demand.reservations)
    free = [_amounts(info.available) for info in refused]
    whole = [_amounts(info.status.description.resources) for info in refused]
    told = []
    for kind, amount in wanted.items():
        if any(one.get(kind, 0) < amount for one in free):
            most = max(one.get(kind, 0) for one in whole)
            limit = f" (the largest node has {_worded(kind, most)})" if most < amount else ""
            told.append(f"{_worded(kind, amount)}{limit}")
    return f"the task reserves {' and '.join(told)}"


def _amounts(resources: Resources) -> dict[str, int]:
    """Return the amount of CPU, memory and each generic resource, by kind."""
    generic = {one.kind: one.amount + len(one.names) for one in resources.generic}
    return {kind: amount for kind, amount in _named(resources) if amount} | generic


def _named(resources: Resources) -> Iterable[tuple[str, int]]:
    return ("CPU", resources.nano_cpus), ("memory", resources.memory_bytes)


def _worded(kind: str, amount: int) -> str:
    match kind:
        case "CPU":
            return f"{amount / 1e9:g} CPU{'' if amount == 1e9 else 's'}"
        case "memory":
            return f"{format_binary_size(amount)} of memory" if amount else "no memory"
        case _:
            return f"{amount or 'no'} {kind}"


def _constraints(demand: Demand, refused: Refused) -> str:
    """List the placement constraints that the most nodes fail."""
    failed = Counter(text for info in refused for text in demand.constraints if not matches((text,), info.node, info.status))
    return _first_of(text for text, _ in failed.most_common())


def _ports(demand: Demand, refused: Refused) -> str:
    taken = {port for info in refused for port in demand.ports & info.used_ports}
    by_own = all(demand.ports & info.used_ports <= info.shared_ports & demand.shared_ports for info in refused)
    why = (
        "used by another task of the service on nodes that cannot share ports"
        if by_own
        else "which can be bound only once per node"
    )
    return f"{_first_of(f'{number}/{protocol}' for protocol, number in sorted(taken))}, {why}"


def _first_of(words: Iterable[str]) -> str:
    known = list(words)
    more = f" and {len(known) - _KINDS_NAMED} more" if len(known) > _KINDS_NAMED else ""
    return f"{', '.join(known[:_KINDS_NAMED])}{more}"


_TOLD: dict[str, Callable[[Demand, Refused], str]] = {
    "schedule.not_ready": _states,
    "schedule.resources": _resources,
    "schedule.executor_missing": lambda demand, refused: demand.executor,
    "schedule.plugin": lambda demand, refused: _first_of(demand.plugins),
    "schedule.constraints": _constraints,
    "schedule.platform": lambda demand, refused: "/".join(filter(None, demand.platform)),
    "schedule.port_in_use": _ports,
    "schedule.max_per_node": lambda demand, refused: f"at most {demand.max_per_node} per node",
}
