"""What Prometheus gets at each scrape: a look at the state and at the parts of the daemon, beside its counters."""

from __future__ import annotations

import asyncio
from collections import Counter as Count
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.exposition import CONTENT_TYPE_LATEST

from stackd import __version__
from stackd.base.errors import StackdError
from stackd.daemon.metrics import Metrics
from stackd.daemon.roles.manager import ManagerRole
from stackd.daemon.roles.supervisor import Supervisor
from stackd.engine.state.values import RolloutState
from stackd.engine.state.view import View
from stackd.http.messages import Request, Response
from stackd.http.routes import Route, Routes
from stackd.http.server import Limits, serve_tcp
from stackd.raft.consensus import Member

UNDER_WAY = frozenset({RolloutState.UPDATING, RolloutState.ROLLBACK_STARTED})

SLICE_ROWS = 2_000
"""Rows looked at before the loop gets its turn: about a millisecond."""

_LIMITS = Limits(requests=1)
"""Scripts read until the connection ends."""


class Gauges:
    """Gathers gauges for one scrape."""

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
    """What a manager knows besides the state: consensus, what waits for the writer loop, and sessions."""
    manager, log = role.manager, role.member.log_position
    gauges.number("stackd_raft_leader", "Whether this manager leads.", manager.managers.leads)
    gauges.number(
        "stackd_raft_leader_known",
        "Whether this manager knows a leader and is in touch with it.",
        bool(manager.managers.leader),
    )
    gauges.number("stackd_raft_term", "The present term: how many elections there were.", log.term)
    gauges.number("stackd_raft_last_index", "The last entry in the log of this manager.", log.last)
    gauges.number("stackd_raft_commit_index", "The last entry that is known to be committed.", log.committed)
    gauges.number("stackd_raft_snapshot_index", "The last entry that the newest snapshot covers.", log.snapshot)
    gauges.number("stackd_raft_applied_index", "The last entry of the log that was applied.", manager.writer.applied.index)
    gauges.number("stackd_raft_members", "Members of consensus.", len(members))
    voters = sum(1 for member in members if member.is_voter)
    gauges.number("stackd_raft_voters", "Members of consensus that have a vote.", voters)
    connected = sum(1 for member in members if member.is_connected)
    gauges.number("stackd_raft_members_connected", "Members that this manager has a stream to, itself included.", connected)
    gauges.number("stackd_inputs_waiting", "Submissions that wait to be decided on.", manager.writer.waiting)
    dispatcher = manager.role.dispatcher
    agents = dispatcher.agents if dispatcher is not None else 0
    gauges.number("stackd_agents", "Nodes that have a session with this manager.", agents)
    settled = [(str(share), dispatcher.settle_seconds(share) if dispatcher is not None else 0.0) for share in (0.5, 0.99)]
    text = "Seconds until changes of networks and published ports are in use on all nodes, of the last 1,000."
    gauges.by("stackd_networks_settle_seconds", text, "quantile", settled)


async def gather_state(view: View, gauges: Gauges) -> None:
    """Count what is in the state; the loop goes on meanwhile, so rows that change are counted once or the other way."""
    gauges.number("stackd_state_version", "Transactions applied since the cluster began.", view.version)
    gauges.number("stackd_services", "Services, those being removed included.", len(view.services))
    gauges.number("stackd_stacks", "Stacks.", len(view.stacks))
    tasks = await _count(view.statuses.values(), lambda row: row.state.name.lower())
    gauges.by("stackd_tasks", "Tasks by observed state.", "state", tasks)
    nodes = await _count(view.node_statuses.values(), lambda row: str(row.state))
    gauges.by("stackd_nodes", "Nodes by state.", "state", nodes)
    rollouts = await _count(view.rollouts.values(), lambda row: str(row.state))
    gauges.by("stackd_rollouts", "Rolling updates by state.", "state", rollouts)
    under_way = [row for row in view.rollouts.values() if row.state in UNDER_WAY]
    done, total = sum(row.done for row in under_way), sum(row.total for row in under_way)
    slots = (("done", done), ("left", max(0, total - done)), ("failed", sum(len(row.failed) for row in under_way)))
    gauges.by("stackd_rollout_tasks", "Tasks of the rolling updates that are under way, by how far they are.", "state", slots)
    frozen = sum(1 for row in view.services.values() if row.frozen)
    gauges.number("stackd_services_frozen", "Services left alone because deciding on them failed.", frozen)


async def scrape(metrics: Metrics, node: Supervisor) -> bytes:
    """All there is to tell of this node now. A node that is no manager knows no state."""
    gauges, role = Gauges(), node.present
    gauges.by("stackd_node_role", "Always 1; what this node is, is a label.", "role", [(role.state if role else "changing", 1)])
    mended = CounterMetricFamily("stackd_networks_mended", "Parts of this node's networks that were put back.")
    mended.add_metric([], node.mended)
    gauges.families.append(mended)
    text = "Seconds from a manager's word until the proxy serves host names by it, of the last 1,000."
    served = [(str(share), node.names_seconds(share)) for share in (0.5, 0.99)]
    gauges.by("stackd_names_apply_seconds", text, "quantile", served)
    if isinstance(role, ManagerRole):
        try:
            members = await role.member.members()
        except StackdError:
            members = ()  # it is ending
        gather_manager(role, members, gauges)
        await gather_state(role.manager.writer.view, gauges)
    return metrics.text(gauges.families)


async def _count(rows: Iterable[object], key: Callable[..., str]) -> list[tuple[str, float]]:
    counts: Count[str] = Count()
    present = tuple(rows)
    for start in range(0, len(present), SLICE_ROWS):
        counts.update(key(row) for row in present[start : start + SLICE_ROWS])
        await asyncio.sleep(0)
    return sorted(counts.items())


@asynccontextmanager
async def serve_metrics(host: str, port: int, read: Callable[[], Awaitable[bytes]]) -> AsyncIterator[int]:
    """Answer `GET /metrics` inside the block with what `read` gives; yields the port. Raises Refused("api.listen.failed")."""
    scrapes = asyncio.Lock()

    async def answer(_request: Request) -> Response:
        async with scrapes:  # one at a time: a second scraper waits instead of doubling the work
            return Response(body=await read(), headers={"Content-Type": CONTENT_TYPE_LATEST})

    routes = Routes(Route("GET", "/metrics", answer), elsewhere="/metrics is what there is")
    async with serve_tcp(host, port, routes, limits=_LIMITS) as bound:
        yield bound
