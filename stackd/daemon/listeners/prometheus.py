"""The Prometheus endpoint. Each scrape returns the daemon's counters, plus gauges read from the cluster state and the daemon's
components.
"""

from __future__ import annotations

import asyncio
from collections import Counter as Count
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from itertools import batched

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.exposition import CONTENT_TYPE_LATEST

from stackd import __version__
from stackd.api.views import ACT, KNOW
from stackd.base.errors import StackdError
from stackd.base.ids import ServiceId
from stackd.base.time import SECOND, Instant
from stackd.daemon.listeners.mirror_metrics import mirror_metrics
from stackd.daemon.listeners.route_metrics import route_metrics
from stackd.daemon.listeners.service_metrics import replica_metrics, service_metrics
from stackd.daemon.metrics import Metrics
from stackd.daemon.roles.manager import ManagerRole
from stackd.daemon.roles.supervisor import Supervisor
from stackd.engine.slots.health import ServiceCondition
from stackd.engine.state.values import RolloutState
from stackd.engine.state.view import View
from stackd.http.messages import Request, Response
from stackd.http.routes import Route, Routes
from stackd.http.server import Limits, serve_tcp
from stackd.manager.core.lookup import node_name
from stackd.manager.core.writer import Writer
from stackd.manager.views.contained import ContainedViews
from stackd.manager.views.problem_list import current_problems
from stackd.manager.volumes.backup_policy import backup_ages
from stackd.raft.consensus import Member

ACTIVE_ROLLOUT_STATES = frozenset({RolloutState.UPDATING, RolloutState.ROLLBACK_STARTED})

SLICE_ROWS = 2_000
"""Number of cluster state records, such as tasks, that a metrics scrape counts (in about a millisecond) before yielding to the
event loop.
"""

_LIMITS = Limits(requests=1)
"""HTTP limits of the metrics server: one request per connection, because scripts read until the connection closes."""


class Gauges:
    """Collects the Prometheus gauges for one scrape of `/metrics`."""

    def __init__(self) -> None:
        build = GaugeMetricFamily("stackd_build_info", "Always 1; the version is a label.", labels=["version"])
        build.add_metric([__version__], 1)
        self.families: list[Metric] = [build]

    def number(self, name: str, text: str, value: float) -> None:
        self.families.append(GaugeMetricFamily(name, text, value=value))

    def by(self, name: str, text: str, label: str, values: Iterable[tuple[str, float]]) -> None:
        family = GaugeMetricFamily(name, text, labels=[label])
        for key, value in values:
            family.add_metric([key], value)
        self.families.append(family)


def gather_manager(role: ManagerRole, members: Sequence[Member], gauges: Gauges) -> None:
    """Add a manager's Prometheus gauges for Raft, the queue of pending state changes and agent sessions."""
    manager, log = role.manager, role.member.log_position
    gauges.number("stackd_raft_leader", "1 if this manager is the leader.", manager.managers.is_leader)
    gauges.number(
        "stackd_raft_leader_known",
        "1 if this manager is in contact with a leader.",
        bool(manager.managers.leader),
    )
    gauges.number("stackd_raft_term", "Current Raft term, which increases with each election.", log.term)
    gauges.number("stackd_raft_last_index", "Index of the last entry in this manager's Raft log.", log.last)
    gauges.number("stackd_raft_commit_index", "Index of the last Raft entry known to be committed.", log.committed)
    gauges.number("stackd_raft_snapshot_index", "Index of the last Raft entry in the newest snapshot.", log.snapshot)
    gauges.number("stackd_raft_applied_index", "Index of the last applied Raft entry.", manager.writer.applied.index)
    gauges.number("stackd_raft_members", "Number of Raft members.", len(members))
    voters = sum(1 for member in members if member.is_voter)
    gauges.number("stackd_raft_voters", "Number of voting Raft members.", voters)
    connected = sum(1 for member in members if member.is_connected)
    gauges.number(
        "stackd_raft_members_connected", "Number of Raft members connected to this manager, including itself.", connected
    )
    gauges.number(
        "stackd_inputs_waiting", "Number of requests and status reports waiting to be processed.", manager.writer.waiting
    )
    dispatcher = manager.role.dispatcher
    agents = dispatcher.agents if dispatcher is not None else 0
    gauges.number("stackd_agents", "Number of nodes that have a session with this manager.", agents)
    settled = [
        (str(quantile), dispatcher.settle_seconds(quantile) if dispatcher is not None else 0.0) for quantile in (0.5, 0.99)
    ]
    text = "Time until a network or published-port change is applied on all nodes, over the last 1,000 changes."
    gauges.by("stackd_networks_settle_seconds", text, "quantile", settled)
    gauges.families += route_metrics(manager.writer.ingress_activity) if dispatcher is not None else ()
    gauges.families += service_metrics(manager.writer.view, manager.usage) if dispatcher is not None else ()


async def gather_state(view: View, gauges: Gauges) -> None:
    """Add Prometheus gauges that count the cluster's services, tasks, nodes and rolling updates. Counting yields to the event
    loop, so an object that changes meanwhile may be counted in its old or new state.
    """
    gauges.number("stackd_state_version", "Number of transactions applied since the cluster was created.", view.version)
    gauges.number("stackd_services", "Number of services, including those being removed.", len(view.services))
    gauges.families += await replica_metrics(view)
    gauges.number("stackd_stacks", "Stacks.", len(view.stacks))
    tasks = await _count(view.statuses.values(), lambda row: row.state.name.lower())
    gauges.by("stackd_tasks", "Tasks by observed state.", "state", tasks)
    nodes = await _count(view.node_statuses.values(), lambda row: str(row.state))
    gauges.by("stackd_nodes", "Nodes by state.", "state", nodes)
    disks = ((node_name(view, row.id), row.description.disks) for row in view.node_statuses.values())
    usage = {name: max(disk.fullest_percent for disk in own) / 100 for name, own in disks if own}
    gauges.by("stackd_node_disk_used_ratio", "Fraction in use of each node's fullest disk.", "node", sorted(usage.items()))
    gauges.families += mirror_metrics(view)
    rollouts = await _count(view.rollouts.values(), lambda row: str(row.state))
    gauges.by("stackd_rollouts", "Rolling updates by state.", "state", rollouts)
    active = [row for row in view.rollouts.values() if row.state in ACTIVE_ROLLOUT_STATES]
    done, total = sum(row.done for row in active), sum(row.total for row in active)
    slots = (("done", done), ("left", max(0, total - done)), ("failed", sum(len(row.failed) for row in active)))
    gauges.by("stackd_rollout_tasks", "Tasks in active rolling updates: done, left or failed.", "state", slots)
    frozen = sum(1 for row in view.services.values() if row.frozen)
    gauges.number("stackd_services_frozen", "Number of services that stackd skips after an internal error.", frozen)


def gather_backups(view: View, now: Instant, gauges: Gauges) -> None:
    text = "Time since the last successful backup, or since the data began if a scheduled one has never succeeded."
    family = GaugeMetricFamily("stackd_backup_age_seconds", text, labels=["volume", "node"])
    for labels, age in sorted(backup_ages(view, now).items()):
        family.add_metric(labels, age / SECOND)
    gauges.families.append(family)


async def gather_problems(writer: Writer, gauges: Gauges) -> None:
    """Add the gauge that counts the problems of `stackd status`. Both levels always have a series, so that sums are never
    absent.
    """
    troubles: defaultdict[ServiceId, ServiceCondition | None] = defaultdict(lambda: None)  # a service may be added meanwhile
    for service in tuple(writer.view.services.values()):
        if (current := writer.view.services.get(service.id)) is not None:
            troubles[service.id] = ContainedViews.of(writer).condition(current)
        await asyncio.sleep(0)
    counts = Count({(ACT, "node"): 0, (KNOW, "node"): 0})
    counts.update((one.level, one.kind) for one in current_problems(ContainedViews.of(writer), troubles))
    family = GaugeMetricFamily("stackd_problems", "Problems that `stackd status` lists.", labels=["level", "kind"])
    for labels, number in sorted(counts.items()):
        family.add_metric(labels, number)
    gauges.families.append(family)


async def scrape(metrics: Metrics, node: Supervisor) -> bytes:
    """Return all of this node's metrics in Prometheus text format. Only managers report the cluster state."""
    gauges, role = Gauges(), node.current_role
    gauges.by("stackd_node_role", "Always 1; the node's role is a label.", "role", [(role.state if role else "changing", 1)])
    repairs = CounterMetricFamily("stackd_networks_mended", "Number of repairs to this node's network configuration.")
    repairs.add_metric([], node.runtime.network_repairs)
    gauges.families.append(repairs)
    text = "Time from receiving a route change until the ingress proxy serves it, over the last 1,000 changes."
    served = [(str(quantile), node.runtime.ingress_apply_seconds(quantile)) for quantile in (0.5, 0.99)]
    gauges.by("stackd_names_apply_seconds", text, "quantile", served)
    if isinstance(role, ManagerRole):
        try:
            members = await role.member.members()
        except StackdError:
            members = ()  # the Raft member is shutting down
        gather_manager(role, members, gauges)
        await gather_state(role.manager.writer.view, gauges)
        gather_backups(role.manager.writer.view, role.manager.writer.now, gauges)
        await gather_problems(role.manager.writer, gauges)
    return metrics.text(gauges.families)


async def _count(rows: Iterable[object], key: Callable[..., str]) -> list[tuple[str, float]]:
    counts: Count[str] = Count()
    for batch in batched(tuple(rows), SLICE_ROWS):  # a copy, because the rows may change while this waits
        counts.update(map(key, batch))
        await asyncio.sleep(0)
    return sorted(counts.items())


@asynccontextmanager
async def serve_metrics(host: str, port: int, read: Callable[[], Awaitable[bytes]]) -> AsyncIterator[int]:
    """Serve `GET /metrics` from `read` for the duration of the block, and yield the port. Raises
    Refused("api.listen.failed").
    """
    scrapes = asyncio.Lock()

    async def handle(_request: Request) -> Response:
        async with scrapes:  # one at a time: a second scraper waits instead of doubling the work
            return Response(body=await read(), headers={"Content-Type": CONTENT_TYPE_LATEST})

    routes = Routes(Route("GET", "/metrics", handle), not_found_message="the only path is /metrics")
    async with serve_tcp(host, port, routes, limits=_LIMITS) as bound:
        yield bound
