"""A single dashboard snapshot of the cluster, shared by all viewers.

Refreshes are incremental: they read only the tasks that log entries changed, and the services and nodes whose rows differ.
Nothing is refreshed without a viewer, and refreshing uses a small, bounded share of the manager's time at any cluster size.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from typing import Any, NamedTuple

import msgspec

from stackd.api.control.dashboard import (
    EVENTS_SHOWN,
    LAST_DASHBOARD,
    REVISIONS_SHOWN,
    WATCH_DASHBOARD,
    DashboardDelta,
    DashboardSnapshot,
    Table,
    build_table,
    snapshot_delta,
    update_table,
)
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.api.views import EventView, NodeView, ServiceView, StatusView, TaskView, rfc3339
from stackd.base.errors import Unavailable
from stackd.base.ids import NodeId, TaskId
from stackd.engine.slots.health import ServiceCondition
from stackd.engine.state.limited_access import LimitedAccess
from stackd.engine.state.model import Node, Service, Task
from stackd.engine.state.status import NodeStatus, Rollout, TaskStatus
from stackd.engine.state.store import Changes
from stackd.engine.state.view import View
from stackd.manager import views
from stackd.manager.auth.scope_filter import filter_dashboard
from stackd.manager.core.lookup import node_name
from stackd.manager.core.writer import Writer
from stackd.manager.views.applications.listing import application_views
from stackd.redaction.excerpts import ExcerptMask, OpenBlob

MIN_REFRESH_SECONDS = 0.4
"""Minimum time between refreshes, each of which sends a message to every viewer. A change after idle time is sent at once."""

PAUSE_RATIO = 24
"""After refreshing the dashboard data, pause this many times as long as the refresh took. This bounds the dashboard's share of
the event loop.
"""

MAX_AGE_SECONDS = 10.0
"""Maximum time between dashboard refreshes while the Raft log is idle. Some data is not in the log, such as the time at which a
git repository was last polled.
"""

KEEPALIVE_SECONDS = 15.0
"""Keepalive interval, which lets the dashboard detect a lost connection."""


class _CachedService(NamedTuple):
    service: Service
    rollout: Rollout | None
    trouble: ServiceCondition | None
    shown: ServiceView


class _CachedNode(NamedTuple):
    node: Node
    status: NodeStatus | None
    shown: NodeView


class DashboardHandlers:
    """RPC handler that streams the cluster state to the web dashboard. `status` builds the overall cluster status, given each
    service's current problem. `open_blob` decrypts the secrets that excerpts of logs must not show.
    """

    def __init__(
        self, writer: Writer, node_id: NodeId, status: Callable[[views.Troubles], StatusView], open_blob: OpenBlob
    ) -> None:
        self._writer = writer
        self._node_id = node_id
        self._status = status
        self._open_blob = open_blob
        self._unmasked: DashboardSnapshot = {}
        self._snapshot: DashboardSnapshot = {}
        self._index = -1
        self._refreshed_at = self._paused_until = 0.0
        self._lock = asyncio.Lock()
        self._deltas: dict[int, bytes] = {}
        """Encoded deltas to the current dashboard snapshot, by the `id()` of the previous snapshot."""
        self._tasks: dict[TaskId, Task] = {}
        self._dirty_tasks: set[TaskId] | None = None
        """Tasks changed since the last dashboard refresh, or None if all tasks must be refreshed."""
        self._services: dict[str, _CachedService] = {}
        self._nodes: dict[str, _CachedNode] = {}
        writer.listen(self._notice)

    @property
    def _show(self) -> views.ContainedViews:
        return views.ContainedViews.of(self._writer)

    def _notice(self, changes: Changes) -> None:
        if self._dirty_tasks is None:
            return
        self._dirty_tasks.update(row.id for row in changes.puts if isinstance(row, Task | TaskStatus))
        self._dirty_tasks.update(TaskId(key) for name, key in changes.deletes if name == "tasks")
        if len(self._dirty_tasks) > len(self._tasks):  # bounds memory while there is no viewer
            self._dirty_tasks = None

    @handles(WATCH_DASHBOARD)
    async def stream_snapshots(self, request: Empty, caller: Caller) -> AsyncIterator[DashboardDelta]:
        """Stream the dashboard's data: first all of it, then only what changed. A slow viewer receives several changes in one
        message. Raises Unavailable("manager.no_leader") once this manager has stopped leading, as its state is stale then.
        """
        seen: DashboardSnapshot = {}
        part: DashboardSnapshot = {}
        while True:
            shown = await self._next_snapshot(seen)
            if not self._writer.is_leader:
                raise Unavailable("manager.no_leader", "this manager is no longer the leader", hint="try again in a moment")
            if caller.limit is None:
                yield DashboardDelta(news=b"{}" if shown is seen else self._encode_delta(seen, shown))
            else:
                before, part = part, filter_dashboard(LimitedAccess(self._writer.view, caller.limit), shown, part)
                yield DashboardDelta(news=_encoded_delta(before, part))
            seen = shown

    @handles(LAST_DASHBOARD)
    async def last_snapshot(self, request: Empty, caller: Caller) -> DashboardDelta:
        """Return the last state that this manager has applied, without its claims to be the leader and healthy."""
        shown, view = dict(await self._next_snapshot({})), self._writer.view
        if caller.limit is not None:
            shown = dict(filter_dashboard(LimitedAccess(view, caller.limit), shown, {}))
        replace: Callable[..., Any] = msgspec.structs.replace
        shown["clusters"] = {key: replace(one, leader="", health="degraded") for key, one in shown["clusters"].items()}
        if (own := shown.get("nodes", {}).get(self._node_id)) is not None:
            shown["nodes"] = {**shown["nodes"], self._node_id: replace(own, manager_status="reachable")}
        name, time = node_name(view, self._node_id), (rfc3339(view.now) or "")[:16].replace("T", " ")
        lost = f"the cluster has no leader; this is the last state that {name} knows, from {time} UTC"
        return DashboardDelta(news=msgspec.json.encode(snapshot_delta({}, shown) | {"whole": True, "lost": lost}))

    async def _next_snapshot(self, seen: DashboardSnapshot) -> DashboardSnapshot:
        """Wait for a dashboard snapshot other than `seen`. Return the current one if nothing changes within the keepalive
        interval.
        """
        time = asyncio.get_running_loop().time
        until = time() + KEEPALIVE_SECONDS
        while time() < until:
            await self._refresh_if_stale(seen)
            if self._snapshot is not seen:
                break
            try:
                async with asyncio.timeout_at(min(until, self._refreshed_at + MAX_AGE_SECONDS)):
                    await self._writer.applied.wait_past(self._index)
            except TimeoutError:
                pass
        return self._snapshot

    async def _refresh_if_stale(self, seen: DashboardSnapshot) -> None:
        """Rebuild the dashboard snapshot that all viewers share, unless it is up to date or already newer than `seen`, the
        snapshot that this viewer last received.
        """
        time = asyncio.get_running_loop().time
        async with self._lock:
            is_present = self._index == self._writer.applied.index and time() < self._refreshed_at + MAX_AGE_SECONDS
            if is_present or (seen and self._snapshot is not seen):
                return
            await asyncio.sleep(self._paused_until - time())
            self._refreshed_at = time()
            self._refresh()
            took = time() - self._refreshed_at
            self._paused_until = time() + max(MIN_REFRESH_SECONDS, PAUSE_RATIO * took)

    def _encode_delta(self, seen: DashboardSnapshot, shown: DashboardSnapshot) -> bytes:
        if (delta := self._deltas.get(id(seen) if seen else 0)) is None:
            delta = _encoded_delta(seen, shown)
            self._deltas[id(seen) if seen else 0] = delta
        return delta

    def _refresh(self) -> None:
        view, before = self._writer.view, self._unmasked
        self._index = self._writer.applied.index
        tasks, touched = self._refresh_tasks(view)
        self._refresh_services(view, {task.service_id for task in touched})
        self._refresh_nodes(view, {task.node_id for task in touched})
        status = self._status({known.service.id: known.trouble for known in self._services.values()})
        found = {
            "clusters": (status,),
            "problems": status.problems or (),
            "sources": status.sources,
            "stacks": self._show.whole("the applications", lambda: application_views(view, status), lambda _: status.stacks),
            "services": sorted((known.shown for known in self._services.values()), key=lambda shown: shown.name),
            "nodes": sorted((known.shown for known in self._nodes.values()), key=lambda shown: shown.hostname),
            "volumes": self._show.volumes(),
            "revisions": self._show.history(limit=REVISIONS_SHOWN),
            "events": self._events(view),
        }
        snapshot = {name: build_table(name, views, before) for name, views in found.items()} | {"tasks": tasks}
        if any(rows is not before.get(name) for name, rows in snapshot.items()):
            self._snapshot = _masked(ExcerptMask(view, self._open_blob), snapshot, before, self._snapshot)
            self._unmasked = snapshot
            self._deltas = {}

    def _refresh_tasks(self, view: View) -> tuple[Table, list[Task]]:
        """Return the dashboard's updated table of tasks, and the old and new records of the tasks that were added, changed or
        removed.
        """
        shown: dict[str, TaskView | None] = {}
        touched: list[Task] = []
        for id in self._stale_tasks(view):
            former, task = self._tasks.pop(id, None), view.tasks.get(id)
            shown[id] = self._show.task(task) if task is not None else None
            touched += filter(None, (former, task))
            if task is not None:
                self._tasks[id] = task
        self._dirty_tasks = set()
        return update_table(self._unmasked.get("tasks", {}), shown), touched

    def _stale_tasks(self, view: View) -> Iterable[TaskId]:
        """Return the tasks whose dashboard rows must be rebuilt: those that changed, and those whose service changed or whose
        node was renamed.
        """
        if self._dirty_tasks is None:
            return dict.fromkeys((*self._tasks, *(task.id for task in view.tasks.values())))
        stale = set(self._dirty_tasks)
        for known in self._services.values():
            if view.services.get(known.service.id) is not known.service:
                stale.update(task.id for task in view.tasks_of_service(known.service.id))
        for cached in self._nodes.values():
            if node_name(view, cached.node.id) != cached.shown.hostname:
                stale.update(task.id for task in view.tasks_of_node(cached.node.id))
        return sorted(stale)

    def _refresh_services(self, view: View, touched: set[str]) -> None:
        """Rebuild the dashboard rows of services that may have changed. `touched` has the IDs of services with a changed task.

        A healthy service's row is reused while its records, its tasks and all nodes are unchanged. An unhealthy one's is always
        rebuilt, because it also depends on the time.
        """
        nodes_unchanged = len(self._nodes) == len(view.nodes) and all(
            view.nodes.get(known.node.id) is known.node and view.node_statuses.get(known.node.id) is known.status
            for known in self._nodes.values()
        )
        known, self._services = self._services, {}
        for service in view.services.values():
            rollout, cached = view.rollouts.get(service.id), known.get(service.id)
            if cached is None or not (
                nodes_unchanged
                and service.id not in touched
                and cached.service is service
                and cached.rollout is rollout
                and cached.trouble is None
                and (service.runs is None or service.runs.current is None)  # a run may wait for another service
            ):
                trouble = self._show.condition(service)
                cached = _CachedService(service, rollout, trouble, self._show.service(service, {service.id: trouble}))
            self._services[service.id] = cached

    def _refresh_nodes(self, view: View, touched: set[str]) -> None:
        known, self._nodes = self._nodes, {}
        for node in view.nodes.values():
            status, cached = view.node_statuses.get(node.id), known.get(node.id)
            if cached is None or node.id in touched or cached.node is not node or cached.status is not status:
                cached = _CachedNode(node, status, self._show.node(node, self._node_id))
            self._nodes[node.id] = cached

    def _events(self, view: View) -> Iterator[EventView]:
        known = self._unmasked.get("events", {})
        for event in view.events_after(0)[-EVENTS_SHOWN:]:
            shown = known.get(str(event.seq))
            yield shown if isinstance(shown, EventView) else self._show.event(event, views.event_view)


def _masked(
    mask: ExcerptMask, snapshot: DashboardSnapshot, before: DashboardSnapshot, masked_before: DashboardSnapshot
) -> DashboardSnapshot:
    """Mask the rows that have changed since `before`. The other rows and tables stay the objects of `masked_before`."""
    masked = dict(masked_before)
    for name, rows in snapshot.items():
        known = before.get(name, {})
        if rows is not known or name not in masked:
            masked[name] = {key: masked_before[name][key] if known.get(key) is row else mask(row) for key, row in rows.items()}
    return masked


def _encoded_delta(seen: DashboardSnapshot, shown: DashboardSnapshot) -> bytes:
    return msgspec.json.encode(snapshot_delta(seen, shown) | ({} if seen else {"whole": True, "lost": ""}))
