"""The filters a node passes to take a task, in SwarmKit's order, each explaining itself (semantics 12.3).

A filter looks at one node and one demand and knows nothing of other nodes. The first that refuses is the node's verdict.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass

from stackd.engine.schedule.nodes import Demand, NodeInfo
from stackd.engine.state.constraints import matches
from stackd.engine.state.resources import covers
from stackd.engine.state.values import Availability, NodeState

SHARES_PORTS = "ports-shared"
"""Said by nodes that lead a published port to several tasks."""

SHARES_TOLD_PORTS = "ports-told"
"""Said by nodes without root: they can do it, and map ports, if a task listens where it is told (`.Task.Port`)."""

ON_ONE_ADDRESS = "ports-on-one-address"
"""Said by nodes whose owner has set on which address ports are published that name none. So no other node may lead there."""

FETCHES_FILES = "side-files"
"""Said by nodes that fetch what a task mounts of its stack's files."""


@dataclass(frozen=True, slots=True, eq=False)
class Filter:
    """One reason to refuse a node. `sentence` says it of so many nodes, `check` whether a node passes. A demand that has
    nothing in the field `of` can't be refused, so no node is asked. A filter that is `about_usage` may change its mind when a
    task on the node comes or goes, the others only when the node itself changes."""

    code: str
    sentence: str
    check: Callable[[Demand, NodeInfo], bool]
    of: str = ""
    about_usage: bool = False

    def explain(self, nodes: int) -> str:
        """The part of a sentence that says why `nodes` nodes were refused."""
        return self.sentence.format("1 node" if nodes == 1 else f"{nodes} nodes")


def _is_ready(demand: Demand, info: NodeInfo) -> bool:
    return info.status.state is NodeState.READY and info.node.availability is Availability.ACTIVE


def _has_plugins(demand: Demand, info: NodeInfo) -> bool:
    """Drivers of volumes, networks and logs. A node that names none of a kind is taken to have them: it doesn't say."""
    features = info.status.description.features
    return all(
        word in features
        or f"{word}:latest" in features
        or not any(one.startswith(word[: word.index(":") + 1]) for one in features)
        for word in demand.plugins
    )


_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}


def _is_platform(demand: Demand, info: NodeInfo) -> bool:
    """A node that doesn't say what it is suits no demand for a platform; two names of one architecture are the same."""
    description = info.status.description
    return all(
        not wanted or _architecture(wanted) == _architecture(present)
        for wanted, present in zip(demand.platform, (description.os, description.arch), strict=True)
    )


def _architecture(name: str) -> str:
    return _ARCHITECTURES.get(name.lower(), name.lower())


def _has_free_ports(demand: Demand, info: NodeInfo) -> bool:
    """Tasks of one service may share a port in ingress mode where the node says that it can lead it to several."""
    taken = info.used_ports & demand.ports
    if shares_ports(info.status.description.features, told=demand.listens_where_told):
        taken -= info.shared_ports & demand.shared_ports
    return not taken


def shares_ports(features: Collection[str], *, told: bool) -> bool:
    """Whether a node with these features leads a port to several tasks. `told`: they listen where they are told."""
    return SHARES_PORTS in features or (told and SHARES_TOLD_PORTS in features)


def _maps_ports(demand: Demand, info: NodeInfo) -> bool:
    features = info.status.description.features
    return "ports-map" in features or (demand.listens_where_told and SHARES_TOLD_PORTS in features)


def _says(feature: str) -> Callable[[Demand, NodeInfo], bool]:
    return lambda demand, info: feature in info.status.description.features


FILTERS = (
    Filter("schedule.not_ready", "{} not available for new tasks", _is_ready),
    Filter(
        "schedule.resources",
        "insufficient resources on {}",
        lambda demand, info: covers(info.available, demand.reservations),
        of="reservations",
        about_usage=True,
    ),
    Filter(
        "schedule.executor",
        "nothing to run tasks with on {}",
        lambda demand, info: bool(info.status.description.executors),
    ),
    Filter(
        "schedule.executor_missing",
        "the executor it asks for is missing on {}",
        lambda demand, info: demand.executor in info.status.description.executors,
        of="executor",
    ),
    Filter("schedule.plugin", "missing plugin on {}", _has_plugins, of="plugins"),
    # A node without a network namespace for each task can only publish a port under its own number.
    Filter("schedule.ports_map", "published ports have to equal target ports on {}", _maps_ports, of="maps_ports"),
    Filter(
        "schedule.constraints",
        "scheduling constraints not satisfied on {}",
        lambda demand, info: matches(demand.constraints, info.node, info.status),
        of="constraints",
    ),
    Filter("schedule.platform", "unsupported platform on {}", _is_platform, of="platform"),
    Filter(
        "schedule.port_in_use",
        "published port already in use on {}",
        _has_free_ports,
        of="ports",
        about_usage=True,
    ),
    Filter(
        "schedule.max_per_node",
        "max replicas per node limit exceeded on {}",
        lambda demand, info: info.slots_of_service < demand.max_per_node,
        of="max_per_node",
        about_usage=True,
    ),
    # Volumes that follow a task need a node that can attach them.
    Filter("schedule.volumes", "cluster volumes can't be attached on {}", _says("cluster-volumes"), of="cluster_volumes"),
    # Files that lie beside a stack file in git come from the managers. Nodes of earlier versions don't know that.
    Filter(
        "schedule.files",
        "files from git can't be mounted by the earlier version of stackd on {}",
        _says(FETCHES_FILES),
        of="side_files",
    ),
    # A volume that a slot has given up is kept; another task that found it would take it for its own.
    Filter(
        "schedule.volume_stale",
        "old data in a volume of the same name on {} (`stackd volume ls`)",
        lambda demand, info: info.id not in demand.avoids,
        of="avoids",
    ),
)

_NOTHING_ASKED = Demand()


def concerned(demand: Demand) -> tuple[Filter, ...]:
    """The filters that can refuse this demand, in order."""
    return tuple(each for each in FILTERS if not each.of or getattr(demand, each.of) != getattr(_NOTHING_ASKED, each.of))


def refusal(filters: Sequence[Filter], demand: Demand, info: NodeInfo) -> Filter | None:
    """The first filter that refuses the node; None if it may take the task."""
    return next((each for each in filters if not each.check(demand, info)), None)
