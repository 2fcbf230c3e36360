"""The conditions that `stackd node reboot` waits for. No I/O.

A check yields its doubts, each a phrase that follows "waiting:". To add a condition, write a check and list it at the end of
this module. What it needs to know goes into `ClusterState`, or into `HostFacts`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass

from stackd.api.views import MirrorState, MirrorView, NodeView, ServiceView, TaskView
from stackd.base.formatting import format_short_duration
from stackd.engine.state.values import Availability, Role

CLOCK_TOLERANCE_SECONDS = 60


@dataclass(frozen=True, slots=True)
class ClusterState:
    nodes: Sequence[NodeView]
    services: Sequence[ServiceView]
    mirrors: Sequence[MirrorView] = ()
    """The mirrors that haven't ended."""

    def node(self, node_id: str) -> NodeView | None:
        return next((node for node in self.nodes if node.id == node_id), None)


@dataclass(frozen=True, slots=True)
class HostFacts:
    """The facts that a server gives through ssh. `clock_offset_seconds` is positive if it is ahead of this computer."""

    boot_id: str
    clock_offset_seconds: float
    kernel_without_drbd: str = ""
    """The release of its newest installed kernel, if that lacks DRBD."""


@dataclass(frozen=True, slots=True)
class Baseline:
    """The parts that were broken before the first reboot. They are not waited for, unless they get worse."""

    absent_nodes: Collection[str]
    short_services: Mapping[str, int]
    """The running tasks of each such service, by name."""
    faulty_mirrors: Collection[str] = frozenset()

    @classmethod
    def of(cls, cluster: ClusterState) -> Baseline:
        absent = {node.id for node in cluster.nodes if _why_absent(node)}
        settled = (service for service in _long_running(cluster) if service.health != "progressing")
        short = (service for service in settled if not service.converged or service.running < service.replicas)
        faulty = {mirror.id for mirror in cluster.mirrors if mirror.has_fault and mirror.state != MirrorState.WHOLE}
        return cls(absent, {service.name: _steady_tasks(service) for service in short}, faulty)


@dataclass(frozen=True, slots=True)
class Situation:
    """One moment of the turn of `node`. `host_before` has the facts from the start of the command."""

    cluster: ClusterState
    baseline: Baseline
    node: NodeView
    tasks: Sequence[TaskView]
    """The current tasks of that node."""
    host: HostFacts
    host_before: HostFacts
    stops_services: bool
    """True if the node has tasks that no other can run."""


Check = Callable[[Situation], Iterator[str]]


def doubts(checks: Sequence[Check], situation: Situation) -> list[str]:
    return list(dict.fromkeys(doubt for check in checks for doubt in check(situation)))


def describe_clock(hostname: str, host: HostFacts) -> str:
    """Return by how much a server's clock differs from this computer's, or "" if that is little."""
    offset = host.clock_offset_seconds
    if abs(offset) <= CLOCK_TOLERANCE_SECONDS:
        return ""
    direction = "ahead of" if offset > 0 else "behind"
    minutes = format_short_duration(60 * round(abs(offset) / 60))  # the seconds would change with each poll
    return f"the clock of {hostname} is {minutes} {direction} this computer's"


def _own_node_is_ready(situation: Situation) -> Iterator[str]:
    node = situation.node
    if reason := _why_absent(node):
        yield reason
    elif node.boot_id != situation.host.boot_id:  # the managers still have its state from before the reboot
        yield f"{node.hostname} hasn't reported since its boot"


def _nodes_are_ready(situation: Situation) -> Iterator[str]:
    for node in situation.cluster.nodes:
        if node.id not in situation.baseline.absent_nodes and (reason := _why_absent(node)):
            yield reason


def _clock_is_no_worse(situation: Situation) -> Iterator[str]:
    limit = abs(situation.host_before.clock_offset_seconds) + CLOCK_TOLERANCE_SECONDS
    if abs(situation.host.clock_offset_seconds) > limit:
        yield describe_clock(situation.node.hostname, situation.host)


def _services_are_whole(situation: Situation) -> Iterator[str]:
    for service in _long_running(situation.cluster):
        before = situation.baseline.short_services.get(service.name)
        expected = service.replicas if before is None else min(before, service.replicas)
        cause = f": {service.message}" if service.message else ""
        if service.running < expected:
            yield f"{service.name} runs {service.running} of {expected} tasks{cause}"
        elif before is None and not service.converged:
            yield f"{service.name} hasn't converged{cause}"


def _moved_tasks_run(situation: Situation) -> Iterator[str]:
    # An application may fail until its stopped database is back. Waiting for it would only keep both down.
    if situation.node.availability == Availability.DRAIN and not situation.stops_services:
        yield from _services_are_whole(situation)


def _mirrors_are_whole(situation: Situation) -> Iterator[str]:
    for mirror in situation.cluster.mirrors:
        is_excused = mirror.has_fault and mirror.id in situation.baseline.faulty_mirrors
        if mirror.state != MirrorState.WHOLE and not is_excused:
            yield f"the mirror of {mirror.name} is {mirror.progress}: {mirror.message}"


def _no_job_runs(situation: Situation) -> Iterator[str]:
    jobs = {service.name for service in situation.cluster.services if service.iteration}
    for task in situation.tasks:
        if task.service in jobs and task.state in ("starting", "running"):
            yield f"the job {task.service} is running on {situation.node.hostname}"


def _dns_is_settled(situation: Situation) -> Iterator[str]:
    if situation.node.dns_wait:
        yield f"{situation.node.hostname}: {situation.node.dns_wait}"


def _why_absent(node: NodeView) -> str:
    if node.state != "ready":
        state = "unhealthy" if node.unhealthy else node.state
        return f"{node.hostname} is {state}: {node.message}" if node.message else f"{node.hostname} is {state}"
    if node.role == Role.MANAGER and node.manager_status not in ("leader", "reachable"):
        return f"the manager {node.hostname} is unreachable"
    return ""


def _steady_tasks(service: ServiceView) -> int:
    """Return the number of running tasks, without one that may only be between two crashes."""
    return min(service.running, max(0, service.replicas - 1)) if service.failures else service.running


def _long_running(cluster: ClusterState) -> Iterator[ServiceView]:
    return (service for service in cluster.services if not (service.iteration or service.removing or service.stopped))


IS_BACK: tuple[Check, ...] = (_own_node_is_ready, _clock_is_no_worse)
"""The conditions for giving a rebooted node its availability back."""

IS_WHOLE: tuple[Check, ...] = (*IS_BACK, _nodes_are_ready, _services_are_whole, _mirrors_are_whole, _dns_is_settled)
"""The conditions for draining a node, and for calling its reboot finished."""

MAY_REBOOT: tuple[Check, ...] = (_nodes_are_ready, _moved_tasks_run, _mirrors_are_whole, _no_job_runs)
"""The conditions for rebooting a node, once it is drained and the user's command has run there."""
